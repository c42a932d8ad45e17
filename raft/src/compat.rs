//! Released items that raftkv itself no longer uses (`docs/decisions/0028-compatibility.md`).

#[doc(hidden)]
#[deprecated(note = "renamed to `Timestamps`")]
pub type Marks = crate::Timestamps;

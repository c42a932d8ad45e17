//! Records in a certificate's serial number when it was issued.
//!
//! A revocation by name needs this time. The start of the validity period does not show it, because
//! client certificates are backdated to the start of their CA.
//!
//! The serial number has 20 bytes: the byte 1, the seconds since 1970 in five bytes, and random bytes.
//! The serial numbers of older versions are shorter.

use crate::BACKDATED_BY;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use x509_parser::prelude::X509Certificate;

const MARK: u8 = 1;
const RANDOM_BYTES: usize = 14;

pub(crate) fn serial_number(issued: SystemTime) -> Vec<u8> {
    let seconds = issued.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    [&[MARK], &seconds.to_be_bytes()[3..], &rand::random::<[u8; RANDOM_BYTES]>()].concat()
}

/// Returns when raftkv issued a certificate. For a certificate of an older version, returns the
/// earliest possible time, so that a revocation covers it.
pub(crate) fn of(certificate: &X509Certificate<'_>) -> SystemTime {
    let since_epoch = match certificate.raw_serial() {
        [MARK, a, b, c, d, e, random @ ..] if random.len() == RANDOM_BYTES => {
            Duration::from_secs(u64::from_be_bytes([0, 0, 0, *a, *b, *c, *d, *e]))
        }
        _ => Duration::from_secs(certificate.validity().not_before.timestamp().try_into().unwrap_or(0)) + BACKDATED_BY,
    };
    UNIX_EPOCH + since_epoch
}

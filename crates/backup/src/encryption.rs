//! Encryption in the [age](https://age-encryption.org/v1) format, so that the age tools can also
//! decrypt the files.

use crate::error::ReadError;
use crate::lineage::Lineage;
use age::{DecryptError, Decryptor, EncryptError, Encryptor, Identity, IdentityFile, Recipient};
use age_core::format::{FileKey, Stanza};
use std::collections::HashSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::Path;

/// The start of every encrypted file.
const MARK: &[u8] = b"age-encryption.org/";
/// The type of the stanza that holds the lineage. The age tools ignore stanzas that they do not know.
const LABEL_TAG: &str = "raftkv-lineage";
/// The start of every secret key.
const SECRET_MARK: &str = "AGE-SECRET-KEY-";
/// The maximum number of bytes read from an identity file.
const IDENTITY_BYTES_MAX: u64 = 1 << 20;
/// The maximum size of the encryption header, which is enough for hundreds of post-quantum recipients.
const HEADER_BYTES_MAX: u64 = 1 << 20;

/// A writer that encrypts its input. The file is complete only after `finish` is called.
pub type Encrypted<W> = age::stream::StreamWriter<W>;

/// The public keys to encrypt for. The secret key of any recipient can decrypt the file.
pub struct Recipients(Vec<Box<dyn Recipient>>);

impl Recipients {
    /// Reads keys as `age-keygen` prints them.
    ///
    /// # Errors
    /// Fails if a key is not a public key, or if the keys cannot be used together.
    pub fn parse(keys: &[String]) -> Result<Recipients, String> {
        // The text may be a secret key, so it is not shown.
        let parsed = keys.iter().map(|key| recipient(key.trim())).collect::<Option<_>>();
        let recipients =
            Recipients(parsed.ok_or("not an age public key (age1…); print the public key with `age-keygen -y FILE`")?);
        recipients.encrypt(None, io::sink()).map_err(|cause| cause.to_string())?;
        Ok(recipients)
    }

    /// Begins an encrypted file. A lineage stays readable without a key.
    ///
    /// # Errors
    /// When writing fails.
    pub fn encrypt<W: Write>(&self, lineage: Option<Lineage>, out: W) -> io::Result<Encrypted<W>> {
        let mut others = self.0.iter().map(|recipient| &**recipient);
        let first = lineage.and_then(|lineage| Some(Labelled { recipient: others.next()?, lineage }));
        let recipients =
            first.iter().map(|first| first as &dyn Recipient).chain(others.map(|other| other as &dyn Recipient));
        Encryptor::with_recipients(recipients).map_err(|cause| io::Error::other(cause.to_string()))?.wrap_output(out)
    }
}

/// A recipient that puts the lineage in front of its own stanzas.
struct Labelled<'r> {
    recipient: &'r dyn Recipient,
    lineage: Lineage,
}

impl Recipient for Labelled<'_> {
    fn wrap_file_key(&self, key: &FileKey) -> Result<(Vec<Stanza>, HashSet<String>), EncryptError> {
        let (mut stanzas, constraints) = self.recipient.wrap_file_key(key)?;
        stanzas.insert(0, Stanza { tag: LABEL_TAG.to_owned(), args: vec![self.lineage.to_string()], body: Vec::new() });
        Ok((stanzas, constraints))
    }
}

pub(crate) fn is_encrypted(start: &[u8]) -> bool {
    start.starts_with(MARK)
}

/// Returns the lineage in the first stanza of an encrypted file, or empty text if there is none.
pub(crate) fn label(input: impl BufRead) -> Result<String, ReadError> {
    let stanza = input.take(HEADER_BYTES_MAX).lines().nth(1).ok_or(ReadError::Truncated)??;
    Ok(stanza.strip_prefix(&format!("-> {LABEL_TAG} ")).unwrap_or_default().to_owned())
}

#[expect(deprecated, reason = "most keys in use are not post-quantum")]
fn recipient(key: &str) -> Option<Box<dyn Recipient>> {
    match key.parse::<age::pq::Recipient>() {
        Ok(key) => Some(Box::new(key)),
        Err(_) => Some(Box::new(key.parse::<age::x25519::Recipient>().ok()?)),
    }
}

/// Returns a reader for the plaintext of a file, which may or may not be encrypted.
pub(crate) fn decrypted(
    mut input: impl BufRead + 'static,
    identity: Option<&Path>,
) -> Result<Box<dyn BufRead>, ReadError> {
    if !is_encrypted(input.fill_buf()?) {
        return Ok(Box::new(input));
    }
    let path = identity.ok_or(ReadError::Encrypted)?;
    let unusable = |problem: String| ReadError::Identity { path: path.to_owned(), problem };
    let keys = secret_keys(path).map_err(|cause| unusable(cause.to_string()))?;
    let keys = keys.iter().map(|key| &**key as &dyn Identity);
    // The library would read a damaged header up to the end of the file.
    let mut start = Vec::new();
    let is_longer = input.by_ref().take(HEADER_BYTES_MAX).read_to_end(&mut start)? as u64 == HEADER_BYTES_MAX;
    if is_longer && Decryptor::new_buffered(start.as_slice()).is_err() {
        return Err(ReadError::damaged("in its encryption header"));
    }
    match Decryptor::new_buffered(io::Cursor::new(start).chain(input)).and_then(|file| file.decrypt(keys)) {
        Ok(plain) => Ok(Box::new(BufReader::new(plain))),
        Err(DecryptError::NoMatchingKeys) => Err(unusable("the snapshot was encrypted for another key".to_owned())),
        Err(DecryptError::Io(cause)) => Err(cause.into()),
        Err(_) => Err(ReadError::damaged("in its encryption header")),
    }
}

/// Keys are often pasted from a password manager, so everything around them is ignored.
fn secret_keys(path: &Path) -> io::Result<Vec<Box<dyn Identity + Send + Sync>>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(IDENTITY_BYTES_MAX).read_to_end(&mut bytes)?;
    // `decode` switches to the encoding that a byte order mark indicates.
    let (text, ..) = encoding_rs::UTF_8.decode(&bytes);
    let words = text.split(|character: char| !character.is_ascii_alphanumeric() && character != '-');
    let keys: Vec<&str> = words.filter(|word| word.starts_with(SECRET_MARK)).collect();
    if keys.is_empty() {
        return Err(io::Error::other("the identity file contains no secret key; use the file that `age-keygen` wrote"));
    }
    let file = IdentityFile::from_buffer(keys.join("\n").as_bytes());
    file.ok().and_then(|file| file.into_identities().ok()).ok_or_else(|| io::Error::other("the secret key is damaged"))
}

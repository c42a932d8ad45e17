//! The envelope of the small files of a continuous backup (`docs/formats.md`).

use crate::encryption::{self, Recipients};
use crate::error::ReadError;
use std::io::{self, Cursor, Read, Write};
use std::path::Path;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

const TITLE: &[u8] = b"raftkv changes 1\n";
const MARK: &[u8] = b"raftkv changes ";
const CHECKSUM_BYTES: usize = 16;

/// No file is larger: it ends at a few megabytes, after an entry of at most 64 MiB.
pub const SEALED_BYTES_MAX: u64 = 96 << 20;

/// Returns the contents of the file with this name.
///
/// # Errors
/// Fails if the body cannot be encrypted.
pub fn seal(name: &str, body: &[u8], recipients: Option<&Recipients>) -> io::Result<Vec<u8>> {
    let write =
        |out: &mut dyn Write| [TITLE, body, &checksum(name, body)].iter().try_for_each(|part| out.write_all(part));
    let mut file = Vec::with_capacity(body.len() + body.len() / 1024 + 4096);
    match recipients {
        Some(recipients) => {
            let mut encrypted = recipients.encrypt(None, &mut file)?;
            write(&mut encrypted)?;
            encrypted.finish()?;
        }
        None => write(&mut file)?,
    }
    Ok(file)
}

/// Returns the body of a file.
///
/// # Errors
/// Fails if the file cannot be decrypted, was changed, or was written under another name.
pub fn unseal(name: &str, file: Vec<u8>, identity: Option<&Path>) -> Result<Vec<u8>, ReadError> {
    let mut plain = Vec::with_capacity(file.len());
    encryption::decrypted(Cursor::new(file), identity)?.read_to_end(&mut plain)?;
    let Some(rest) = plain.strip_prefix(TITLE) else {
        return Err(if plain.starts_with(MARK) { ReadError::Newer } else { ReadError::damaged("in its first line") });
    };
    let (body, found) = rest.split_last_chunk::<CHECKSUM_BYTES>().ok_or(ReadError::Truncated)?;
    if *found != checksum(name, body) {
        return Err(ReadError::damaged("its checksum does not match its contents and its name"));
    }
    plain.truncate(plain.len() - CHECKSUM_BYTES);
    plain.drain(..TITLE.len());
    Ok(plain)
}

fn checksum(name: &str, body: &[u8]) -> [u8; CHECKSUM_BYTES] {
    xxh3_128_with_seed(body, xxh3_64(name.as_bytes())).to_be_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_change_of_a_file_or_of_its_name_is_noticed() {
        let file = seal("a.changes", b"entries", None).unwrap();
        assert_eq!(unseal("a.changes", file.clone(), None).unwrap(), b"entries");
        assert!(unseal("b.changes", file.clone(), None).unwrap_err().is_damage());
        for position in 0..file.len() {
            let mut changed = file.clone();
            changed[position] ^= 1;
            assert!(unseal("a.changes", changed, None).unwrap_err().is_damage());
            assert!(unseal("a.changes", file[..position].to_vec(), None).unwrap_err().is_damage());
        }
    }
}

//! Reads a snapshot file sequentially, holding one block in memory at a time.

use crate::encryption;
use crate::error::ReadError;
use crate::etcd_trailer::EtcdTrailer;
use crate::format::{BLOCK_BYTES, CHECKSUM_BYTES, Header, StateFile};
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::Path;

/// An open snapshot file whose header has been read.
pub struct Reader {
    header: Header,
    input: Box<dyn BufRead>,
    buffer: Vec<u8>,
    next_block: u64,
    offset: u64,
}

impl Reader {
    /// Opens a file. If it is encrypted, `identity` must be a file with its secret key.
    ///
    /// # Errors
    /// When the header cannot be read, or the file is shorter than the header says.
    pub fn open(path: &Path, identity: Option<&Path>) -> Result<Reader, ReadError> {
        if path.starts_with("s3:") {
            return Err(io::Error::other("download it first, for instance with `aws s3 cp`").into());
        }
        let file = File::open(path)?;
        let metadata = file.metadata()?;
        let reader = Reader::of(file, identity)?;
        if metadata.is_file() && metadata.len() < reader.header.file_bytes() {
            return Err(ReadError::Truncated);
        }
        Ok(reader)
    }

    /// Like [`open`](Reader::open), for a stream.
    ///
    /// # Errors
    /// When the header cannot be read.
    pub fn of(input: impl Read + 'static, identity: Option<&Path>) -> Result<Reader, ReadError> {
        let mut input = encryption::decrypted(BufReader::new(input), identity)?;
        let header = Header::read(&mut input)?;
        let buffer = vec![0; BLOCK_BYTES as usize + CHECKSUM_BYTES];
        Ok(Reader { offset: header.bytes(), header, input, buffer, next_block: 0 })
    }

    /// The header.
    #[must_use]
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// Verifies every block. `progress` is called with the number of bytes read so far.
    ///
    /// # Errors
    /// When the file differs from what was written.
    pub fn verify(mut self, progress: impl Fn(u64)) -> Result<(), ReadError> {
        for file in self.header.files.clone() {
            self.read_file(&file, &progress, |_| Ok(()))?;
        }
        self.finish()
    }

    /// Like [`verify`](Reader::verify), but also writes the files into an empty directory. The
    /// files are not synced to disk.
    ///
    /// # Errors
    /// Fails if verification fails, or if a file cannot be written.
    pub fn unpack(mut self, folder: &Path, progress: impl Fn(u64)) -> Result<(), ReadError> {
        for file in self.header.files.clone() {
            let path = folder.join(&file.name);
            let unwritten = |source: io::Error| ReadError::Unpack { path: path.clone(), source };
            let mut out = File::create_new(&path).map_err(unwritten)?;
            self.read_file(&file, &progress, |data| out.write_all(data).map_err(unwritten))?;
        }
        self.finish()
    }

    fn read_file(
        &mut self,
        file: &StateFile,
        progress: impl Fn(u64),
        mut take: impl FnMut(&[u8]) -> Result<(), ReadError>,
    ) -> Result<(), ReadError> {
        for bytes in (0..file.blocks()).map(|block| file.block_bytes(block)) {
            let block = &mut self.buffer[..bytes + CHECKSUM_BYTES];
            self.input.read_exact(block)?;
            let (data, checksum) = block.split_at(bytes);
            if checksum != self.header.checksum(self.next_block, data) {
                return Err(ReadError::damaged(format!("wrong checksum of the block at byte {}", self.offset)));
            }
            take(data)?;
            self.next_block += 1;
            self.offset += block.len() as u64;
            progress(self.offset);
        }
        Ok(())
    }

    fn finish(self) -> Result<(), ReadError> {
        let mut rest = Vec::new();
        self.input.take(BLOCK_BYTES).read_to_end(&mut rest)?;
        if rest.is_empty() || EtcdTrailer::is_trailer(self.offset, &rest) {
            Ok(())
        } else {
            Err(ReadError::damaged("unexpected bytes follow its end"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Contents, Recipients, Source};
    use age::secrecy::ExposeSecret;
    use std::fs;

    fn snapshot_of(files: &[(&str, Vec<u8>)]) -> Vec<u8> {
        let folder = tempfile::tempdir().unwrap();
        for (name, data) in files {
            fs::write(folder.path().join(name), data).unwrap();
        }
        let source = Source::new(folder.path(), crate::Lineage::default(), Contents::default()).unwrap();
        assert!(source.block(source.blocks()).is_err());
        let blocks = (0..source.blocks()).flat_map(|number| source.block(number).unwrap());
        source.header().iter().copied().chain(blocks).collect()
    }

    fn open(bytes: &[u8], identity: Option<&Path>) -> Result<Reader, ReadError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, bytes).unwrap();
        Reader::open(file.path(), identity)
    }

    fn verify(bytes: &[u8]) -> Result<(), ReadError> {
        open(bytes, None)?.verify(|_| {})
    }

    #[test]
    fn files_of_any_length_come_back() {
        let data = |bytes: u64| (0..bytes).map(|at| (at % 251) as u8).collect::<Vec<u8>>();
        let files = [("a", data(0)), ("b", data(1)), ("c", data(BLOCK_BYTES)), ("d", data(2 * BLOCK_BYTES + 1))];
        let (snapshot, out) = (snapshot_of(&files), tempfile::tempdir().unwrap());
        let reader = open(&snapshot, None).unwrap();
        assert_eq!(reader.header().file_bytes(), snapshot.len() as u64);
        reader.unpack(out.path(), |_| {}).unwrap();
        for (name, data) in files {
            assert!(fs::read(out.path().join(name)).unwrap() == data, "{name}");
        }
    }

    #[test]
    fn every_changed_or_missing_byte_is_found() {
        let whole = snapshot_of(&[("a", vec![1; 20]), ("b", vec![2; 20])]);
        verify(&whole).unwrap();
        for at in 0..whole.len() {
            let mut changed = whole.clone();
            changed[at] ^= 1 << (at % 8);
            assert!(verify(&changed).unwrap_err().is_damage(), "byte {at}");
            assert!(matches!(verify(&whole[..at]), Err(ReadError::Truncated)), "{at} bytes");
        }
        assert!(verify(&[&whole[..], b"\n"].concat()).unwrap_err().is_damage());
        let (mut swapped, block) = (whole.clone(), 20 + CHECKSUM_BYTES);
        swapped[whole.len() - 2 * block..].rotate_left(block);
        assert!(verify(&swapped).unwrap_err().is_damage());
    }

    #[test]
    fn a_file_from_etcdctl_is_read_at_every_length() {
        for bytes in 0..520 {
            let (file, mut trailer) = (snapshot_of(&[("a", vec![1; bytes])]), EtcdTrailer::default());
            trailer.update(&file);
            let (padding, checksum) = trailer.finish();
            let whole = [&file[..], &padding, &checksum].concat();
            assert_eq!(whole.len() % 512, 32);
            verify(&whole).unwrap();
            assert!(verify(&[&whole[..], &[0]].concat()).unwrap_err().is_damage());
        }
    }

    #[test]
    fn names_that_leave_the_folder_are_refused() {
        for name in ["../a", "/a", "a/b", "..", ""] {
            let (_, header) = Header::new(
                Contents::default(),
                Default::default(),
                vec![StateFile { name: name.to_owned(), bytes: 0 }],
            );
            assert!(verify(&header).unwrap_err().is_damage(), "{name}");
        }
    }

    #[test]
    fn an_encrypted_file_opens_with_its_key_however_that_was_saved() {
        let (key, mut encrypted) = (age::pq::Identity::generate(), Vec::new());
        let mut out = Recipients::parse(&[key.to_public().to_string()]).unwrap().encrypt(None, &mut encrypted).unwrap();
        out.write_all(&snapshot_of(&[("a", vec![1; 20])])).unwrap();
        out.finish().unwrap();
        assert!(matches!(verify(&encrypted), Err(ReadError::Encrypted)));

        let file = tempfile::NamedTempFile::new().unwrap();
        let text = format!("\u{feff}Our backup key\r\n  {} \r\n", key.to_string().expose_secret());
        for saved in [text.clone().into_bytes(), text.encode_utf16().flat_map(u16::to_le_bytes).collect()] {
            fs::write(&file, saved).unwrap();
            open(&encrypted, Some(file.path())).unwrap().verify(|_| {}).unwrap();
        }
        fs::write(&file, age::pq::Identity::generate().to_string().expose_secret()).unwrap();
        assert!(matches!(open(&encrypted, Some(file.path())), Err(ReadError::Identity { .. })));
    }
}

//! Splits the files of a directory into the header and blocks of a snapshot file.

use crate::format::{BLOCK_BYTES, CHECKSUM_BYTES, Contents, Header, StateFile};
use crate::lineage::Lineage;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

/// A directory whose files no longer change. Its snapshot file consists of the header followed by
/// all blocks.
#[derive(Debug)]
pub struct Source {
    folder: PathBuf,
    header: Header,
    encoded: Vec<u8>,
    /// For each file, the number of the first block after it.
    ends: Vec<u64>,
}

impl Source {
    /// Lists the files in the directory and builds the header, which records the history of the state.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    pub fn new(folder: &Path, lineage: Lineage, contents: Contents) -> io::Result<Source> {
        let (mut files, mut ends) = (Vec::new(), Vec::new());
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            let file = StateFile { name: entry.file_name().to_string_lossy().into(), bytes: entry.metadata()?.len() };
            ends.push(ends.last().unwrap_or(&0) + file.blocks());
            files.push(file);
        }
        let (header, encoded) = Header::new(contents, lineage, files);
        Ok(Source { folder: folder.to_owned(), header, encoded, ends })
    }

    /// The encoded header.
    #[must_use]
    pub fn header(&self) -> &[u8] {
        &self.encoded
    }

    /// The number of blocks.
    #[must_use]
    pub fn blocks(&self) -> u64 {
        self.ends.last().copied().unwrap_or(0)
    }

    /// Reads a block, with its checksum.
    ///
    /// # Errors
    /// When there is no such block, or its file cannot be read.
    pub fn block(&self, number: u64) -> io::Result<Vec<u8>> {
        let file_index = self.ends.partition_point(|end| *end <= number);
        let file = self.header.files.get(file_index).ok_or_else(|| io::Error::other("there is no such block"))?;
        let within = number - (self.ends[file_index] - file.blocks());
        let bytes = file.block_bytes(within);
        let mut input = File::open(self.folder.join(&file.name))?;
        input.seek(SeekFrom::Start(within * BLOCK_BYTES))?;
        let mut block = Vec::with_capacity(bytes + CHECKSUM_BYTES);
        if input.take(bytes as u64).read_to_end(&mut block)? < bytes {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        block.extend(self.header.checksum(number, &block));
        Ok(block)
    }
}

//! Backup files without encryption. `docs/formats.md` describes their layout.

use backup::{Header, ReadError, Reader};
use std::fs;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

/// Checks the input as a file, and again with its checksums added. A file that is accepted must
/// unpack to exactly the files that its header lists, inside the given directory.
pub fn check(input: &[u8]) {
    for file in [input, &seal(input)] {
        // Most inputs are rejected here, without touching the disk.
        if Header::read(&mut &file[..]).is_ok() {
            let _unpacked_or_refused = unpack(file);
        }
    }
}

fn unpack(file: &[u8]) -> Result<usize, ReadError> {
    let directory = tempfile::tempdir()?;
    let (path, out) = (directory.path().join("backup"), directory.path().join("out"));
    fs::write(&path, file)?;
    fs::create_dir(&out)?;
    let reader = Reader::open(&path, None)?;
    let header = reader.header().clone();
    let unpacked = reader.unpack(&out, |_| {});
    assert_eq!(fs::read_dir(directory.path())?.count(), 2, "a file was written outside the directory");
    unpacked?;
    assert_eq!(header.file_bytes(), file.len() as u64);
    assert_eq!(fs::read_dir(&out)?.count(), header.files.len());
    for listed in &header.files {
        assert_eq!(fs::metadata(out.join(&listed.name))?.len(), listed.bytes);
    }
    let verified = Reader::open(&path, None)?.verify(|_| {});
    assert!(verified.is_ok(), "a file that can be unpacked is rejected: {verified:?}");
    Ok(header.files.len())
}

/// Takes a title line, a header line and the data of the files, and adds the checksums. Inputs are
/// so short that each file is one block.
fn seal(input: &[u8]) -> Vec<u8> {
    let mut lines = input.split_inclusive(|byte| *byte == b'\n');
    let (title, line) = (lines.next().unwrap_or_default(), lines.next().unwrap_or_default());
    let seed = xxh3_64(line);
    let mut file = [title, line, format!("{seed:016x}\n").as_bytes()].concat();
    let mut data = &input[title.len() + line.len()..];
    let listed = Header::read(&mut &file[..]).map(|header| header.files).unwrap_or_default();
    for (number, listed) in (0..).zip(listed.iter().filter(|listed| listed.bytes > 0)) {
        let Some((block, rest)) = usize::try_from(listed.bytes).ok().and_then(|bytes| data.split_at_checked(bytes))
        else {
            break;
        };
        file.extend(block);
        file.extend(xxh3_128_with_seed(block, seed.wrapping_add(number)).to_be_bytes());
        data = rest;
    }
    file.extend(data);
    file
}

/// Returns a backup without its checksums, and the same with them.
#[must_use]
pub fn samples() -> Vec<Vec<u8>> {
    let sample = concat!(
        "raftkv snapshot 1\n",
        r#"{"contents":{"cluster":"c","node":"n1","created":"2026-01-01T00:00:00Z","revision":9,"compacted":0,"format":5,"#,
        r#""keys_about":2,"leases":0,"sessions":0,"users":0,"checked":true,"settings":{"quota_mib":1}},"#,
        r#""files":[{"name":"CURRENT","bytes":4},{"name":"LOCK","bytes":0},{"name":"07.sst","bytes":5}]}"#,
        "\nnametable"
    );
    vec![sample.into(), seal(sample.as_bytes())]
}

#[cfg(test)]
mod tests {
    #[test]
    fn added_checksums_are_those_of_a_backup() {
        assert_eq!(super::unpack(&super::samples()[1]).map_err(|error| error.to_string()), Ok(3));
    }
}

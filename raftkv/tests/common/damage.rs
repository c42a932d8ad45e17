//! A single node that has not yet noticed that a value is damaged on its disk.

use super::Cluster;
use sha2::{Digest, Sha256};
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// Starts a single node, and flips a bit in the stored value of `key`. Also returns the names of the damaged files.
pub async fn node_with_damaged_value(key: &'static str) -> (Cluster, Vec<String>) {
    let mut cluster = Cluster::start(1).await;
    // The value does not compress, so its bytes can be found in the files.
    let value: Vec<u8> = (0..100_u32).flat_map(|number| Sha256::digest(number.to_le_bytes())).collect();
    cluster.client().put((key, value.clone())).await.expect("the cluster works");
    // Stop the node gracefully, so that its state is written to files.
    assert!(cluster.nodes[0].stop().success(), "{}", cluster.nodes[0].log());
    cluster.nodes[0].start();
    cluster.agreed_leader().await;
    // Damage the file while the node runs, and before it has read the value. At its start,
    // RocksDB may compact files and would find the damage before a client can ask.
    let damaged = damage(&cluster.nodes[0].data(), &value[1000..1064]);
    assert!(!damaged.is_empty(), "the value is not on the disk");
    (cluster, damaged)
}

/// Flips a bit at each place where `needle` is in a RocksDB file below `folder`. Returns the names
/// of these files.
fn damage(folder: &Path, needle: &[u8]) -> Vec<String> {
    let mut damaged = Vec::new();
    for path in files(folder).iter().filter(|path| path.extension().is_some_and(|ending| ending == "sst")) {
        let bytes = fs::read(path).expect("its files can be read");
        let Some(position) = bytes.windows(needle.len()).position(|window| window == needle) else { continue };
        let file = fs::OpenOptions::new().write(true).open(path).expect("its files can be written");
        file.write_all_at(&[bytes[position] ^ 1], position as u64).expect("its files can be written");
        damaged.push(path.file_name().expect("a file has a name").to_string_lossy().into_owned());
    }
    damaged
}

fn files(folder: &Path) -> Vec<PathBuf> {
    let entries =
        fs::read_dir(folder).expect("the folder can be read").map(|entry| entry.expect("it can be read").path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

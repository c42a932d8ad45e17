//! Adds up the keys and bytes of each folder below a prefix, for `raftkv-cli du` and the dashboard.
//!
//! The node reads the keys with an ordinary scan, so the permissions and the limits of scans apply, but
//! only the sums cross the network.

use super::streaming::StartedResponse;
use super::{Refusal, Ticket};
use bytes::Bytes;
use protocol::kv::{Range, Scan, successor};
use protocol::proto::operations::{Folder, Folders, FoldersRequest};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// A reply ends after this time or with this many folders, so that it is small and meets any timeout.
const PAGE_TIME: Duration = Duration::from_millis(500);
const PAGE_FOLDERS: usize = 1000;

impl Ticket {
    /// Counts the next keys.
    pub(crate) async fn folders(&self, request: &FoldersRequest) -> Result<Folders, Refusal> {
        let (prefix, mut scan) = (&request.prefix, Scan::new(Range::prefix(request.prefix.clone())).to_wire());
        if let Some((range, from)) = scan.range.as_mut().zip(request.from.as_ref()) {
            range.start = from.max(prefix).clone();
        }
        if let Some((range, until)) = scan.range.as_mut().zip(request.until.clone()) {
            range.end = range.end.take().into_iter().chain([until]).min();
        }
        let StartedResponse { first: mut piece, mut rest } = self.scan(scan).await?;
        let (began, mut sums) = (Instant::now(), BTreeMap::<Bytes, (u64, u64)>::new());
        let next = loop {
            for kv in &piece.kvs {
                let folder = folder_of(&kv.key, prefix.len());
                if !sums.contains_key(folder) {
                    // A copy does not keep the values of the piece in memory.
                    sums.insert(Bytes::copy_from_slice(folder), (0, 0));
                }
                let (keys, bytes) = sums.get_mut(folder).expect("the folder was just inserted");
                *keys += 1;
                *bytes += (kv.key.len() + kv.value.len()) as u64;
            }
            if piece.last {
                break None;
            }
            if let Some(kv) = piece.kvs.last().filter(|_| sums.len() >= PAGE_FOLDERS || began.elapsed() >= PAGE_TIME) {
                break Some(successor(&kv.key));
            }
            piece = rest.recv().await.ok_or(Refusal::Stopping)??;
        };
        Ok(Folders {
            folders: sums.into_iter().map(|(prefix, (keys, bytes))| Folder { prefix, keys, bytes }).collect(),
            next,
        })
    }
}

/// Returns the key up to the first slash after the prefix, or the prefix if there is none. A slash at the
/// very beginning of a key ends no folder.
fn folder_of(key: &[u8], prefix_bytes: usize) -> &[u8] {
    let start = prefix_bytes.max(1);
    &key[..key[start..].iter().position(|byte| *byte == b'/').map_or(prefix_bytes, |slash| start + slash + 1)]
}

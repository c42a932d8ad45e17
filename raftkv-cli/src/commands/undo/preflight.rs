//! Finds out before the first write whether a rollback can finish.

use crate::failure::{Code, Failure};
use crate::output::printable;
use bytes::Bytes;
use client::kv::rollback::Difference;
use client::{Client, Range};
use protocol::formats::{counted, human_bytes};
use protocol::proto::operations::request::Kind;
use protocol::proto::operations::{PrefixCapacity, WriteCapacity, WriteCheck};

/// One request checks the permissions for about this many bytes of keys.
const KEYS_BYTES_MAX: usize = 32 << 10;

/// Adds up what a rollback needs, and compares that with what the cluster allows.
pub(super) struct Preflight {
    client: Client,
    /// The range, and the keys whose permissions have yet to be checked.
    unchecked: WriteCheck,
    unchecked_bytes: usize,
    capacity: WriteCapacity,
    /// The growth under each of the prefixes in `capacity`.
    growths: Vec<i64>,
    put_bytes: u64,
}

impl Preflight {
    pub(super) async fn begin(client: &Client, range: &Range) -> Result<Preflight, Failure> {
        let unchecked = WriteCheck { range: Some(range.clone().into_wire()), keys: Vec::new() };
        let capacity: WriteCapacity = client.operate_at_leader(&Kind::CheckWrites(unchecked.clone())).await?;
        let growths = vec![0; capacity.prefixes.len()];
        Ok(Preflight { client: client.clone(), unchecked, unchecked_bytes: 0, capacity, growths, put_bytes: 0 })
    }

    pub(super) async fn add(&mut self, difference: &Difference) -> Result<(), Failure> {
        let (keys, bytes) = difference.growth();
        for (quota, growth) in self.capacity.prefixes.iter().zip(&mut self.growths) {
            if difference.key.starts_with(&quota.prefix) {
                *growth += if quota.counts_keys { keys } else { bytes };
            }
        }
        // The replaced values move to the history, so they free nothing.
        if difference.then.is_some() {
            self.put_bytes += difference.transaction_bytes() as u64;
        }
        if !self.capacity.may_write_range {
            self.unchecked.keys.push(Bytes::copy_from_slice(&difference.key));
            self.unchecked_bytes += difference.key.len();
        }
        if self.unchecked_bytes >= KEYS_BYTES_MAX { self.check_permissions().await } else { Ok(()) }
    }

    /// Whether a quota could refuse some of the writes if they came in the order of their keys.
    pub(super) fn has_quotas(&self) -> bool {
        !self.capacity.prefixes.is_empty()
    }

    pub(super) async fn check_permissions(&mut self) -> Result<(), Failure> {
        if std::mem::take(&mut self.unchecked_bytes) > 0 {
            let check =
                WriteCheck { range: self.unchecked.range.clone(), keys: std::mem::take(&mut self.unchecked.keys) };
            self.client.operate_at_leader::<WriteCapacity>(&Kind::CheckWrites(check)).await?;
        }
        Ok(())
    }

    pub(super) fn check_quotas(&self) -> Result<(), Failure> {
        for (PrefixCapacity { prefix, counts_keys, max, used }, growth) in
            self.capacity.prefixes.iter().zip(&self.growths)
        {
            let needed = used.saturating_add_signed(*growth);
            if *growth > 0 && needed > *max {
                let [needed, max] = [needed, *max].map(|size| counted(size, if *counts_keys { "key" } else { "byte" }));
                let prefix = printable(prefix, usize::MAX);
                let cause = format!("nothing was changed: {prefix} would have {needed}, but its quota allows {max}");
                return Err(Failure::new(Code::Unavailable, cause)
                    .with_next("raise the quota with raftkv-cli quota set, or roll back fewer keys"));
            }
        }
        Ok(())
    }

    pub(super) fn check_space(&self, revision: u64) -> Result<(), Failure> {
        let Some(free) = self.capacity.free_bytes.filter(|free| *free < self.put_bytes) else { return Ok(()) };
        let [needed, free] = [self.put_bytes, free].map(human_bytes);
        let cause = format!("nothing was changed: the rollback writes {needed}, but the cluster has space for {free}");
        Err(Failure::new(Code::Unavailable, cause).with_next(
            format!("raftkv-cli settings set quota_mib SIZE, more disk space, or raftkv-cli compact {revision} to free the older \
             history; if the values compress well, --skip-space-check")
        ))
    }
}

//! Reads the records, wherever the format of the state keeps them.

use super::reader::StateReader;
use super::scan::ScanOptions;
use crate::state::engine::Engine;
use crate::state::error::ReadError;
use crate::state::tables::access::records::record_in;
use crate::state::tables::access::{Access, KnownCredentials};
use crate::state::tables::meta;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound;

impl<E: Engine> StateReader<E> {
    /// Returns the values of the records whose names begin with `prefix`, by name. A record may outlast its time to
    /// live. This reads from the disk only if the state [reserves keys](Access::reserves_own_keys).
    pub fn records(&self, prefix: &str) -> Result<BTreeMap<String, Bytes>, ReadError> {
        let mut found = BTreeMap::new();
        if self.access().reserves_own_keys() {
            let start = Access::key_of_record(prefix);
            let end = Some(meta::after(&start).into());
            for pair in self.scan(ScanOptions { start: start.into(), end, ..ScanOptions::default() })? {
                let pair = pair?;
                found.extend(record_in(&pair.key, &pair.value).map(|name| (name.to_owned(), pair.value.clone())));
            }
        }
        // The table is published before the raise deletes the keys.
        let access = self.access();
        if !access.reserves_own_keys() {
            let rest = access.all_records().range::<[u8], _>((Bound::Included(prefix.as_bytes()), Bound::Unbounded));
            let matching = rest.take_while(|(name, _)| name.starts_with(prefix.as_bytes()));
            found = matching.map(|(name, it)| (String::from_utf8_lossy(name).into(), it.value.clone())).collect();
        }
        found.retain(|name, _| !access.hides(name));
        Ok(found)
    }

    /// Describes the credentials of this state, so that a restore to an earlier time can keep its revocations.
    pub fn known_credentials(&self) -> Result<KnownCredentials, ReadError> {
        Ok(KnownCredentials { records: self.records("")?, access: self.access() })
    }
}

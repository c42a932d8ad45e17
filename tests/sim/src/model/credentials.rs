//! Records, and the credentials that a state refuses.

use super::{Model, Refusal};
use bytes::Bytes;
use std::collections::BTreeMap;
use storage::payload::{BatchItem, EndedCredentials, KeyRange, RecordChange};
use storage::state::{KeyValue, Outcome, Revoked};

/// The prefix of the keys that hold the records before format 9.
pub(crate) const OWN_KEYS: &[u8] = b".raftkv/";

impl Model {
    /// The value of each record, wherever the format keeps it.
    pub(crate) fn records(&self) -> BTreeMap<String, Bytes> {
        if self.format >= 9 {
            return self.records.iter().map(|(name, (_, value))| (name.clone(), value.clone())).collect();
        }
        self.records_in_keys().into_iter().map(|(name, kv)| (name, kv.value)).collect()
    }

    fn records_in_keys(&self) -> Vec<(String, KeyValue)> {
        let named = |kv: KeyValue| {
            let name = String::from_utf8(kv.key[OWN_KEYS.len()..].to_vec()).ok()?;
            let is_known = matches!(name.split_once('/')?.0, "tokens" | "invitations" | "promotions" | "replacements");
            (is_known && !kv.value.is_empty()).then_some((name, kv))
        };
        self.pairs(KeyRange { start: OWN_KEYS, end: Some(b".raftkv0") }).into_iter().filter_map(named).collect()
    }

    pub(super) fn move_records(&mut self) {
        let leases = self.leases();
        let mut moved = Vec::new();
        for (name, kv) in self.records_in_keys() {
            let lease = leases.iter().find(|(lease, _)| lease.id == kv.lease);
            self.records.insert(name, (lease.map_or(u64::MAX, |(lease, _)| lease.ends_at_ms), kv.value.clone()));
            moved.push(kv);
        }
        self.delete_at_next_revision(&moved);
    }

    pub(super) fn change_record(&mut self, change: &RecordChange<'_>) -> Result<Outcome, Refusal> {
        self.records.retain(|_, (until_ms, _)| *until_ms > self.time_ms);
        let Some(value) = change.value else {
            self.records.remove(change.name);
            return Ok(Outcome::RecordChanged);
        };
        let old = self.records.get(change.name);
        if change.expected.is_some() && change.expected != old.map(|(_, value)| &value[..]) {
            return Err(Outcome::ConditionFailed { existing: None });
        }
        let bytes: usize = self.records.iter().map(|(name, (_, value))| name.len() + value.len()).sum();
        if old.is_none() && bytes + change.name.len() + value.len() > self.thresholds.records_bytes_max {
            return Err(Outcome::RecordsFull);
        }
        let until_ms = change.ttl_ms.map_or(old.map_or(u64::MAX, |old| old.0), |ttl_ms| self.time_ms + ttl_ms);
        self.records.insert(change.name.to_owned(), (until_ms, Bytes::copy_from_slice(value)));
        Ok(Outcome::RecordChanged)
    }

    pub(super) fn end_credentials(&mut self, credentials: &EndedCredentials<'_>) {
        if let Some((subject, time)) = credentials.revocation {
            // The user is deleted even if there is no capacity for the revocation.
            let _recorded = self.restrictions.revoke(subject, time, &self.thresholds);
        }
        let keys = &credentials.token_keys;
        if self.format >= 9 {
            self.records.retain(|name, _| !keys.contains(&&[OWN_KEYS, name.as_bytes()].concat()[..]));
        } else if !self.restrictions.is_migrating() {
            let tokens: Vec<KeyValue> = keys.iter().filter_map(|key| self.latest(key).cloned()).collect();
            self.delete_at_next_revision(&tokens);
        }
    }

    fn delete_at_next_revision(&mut self, pairs: &[KeyValue]) {
        if !pairs.is_empty() {
            self.revision += 1;
            self.delete(pairs, self.revision);
        }
    }

    pub(super) fn check_credential(&self, item: &BatchItem<'_>) -> Result<(), Refusal> {
        if item.credential.is_none() {
            return if self.format >= 9 && item.user.is_some() { Err(Outcome::UserMissing) } else { Ok(()) };
        }
        let credential = item.credential();
        if let Some(certificate) = credential.certificate {
            let (id, user) = (certificate.id, certificate.user.to_owned());
            let since = |subject: String| self.restrictions.revocations.get(subject.as_bytes()).copied();
            if since(format!("key/{id:016x}")).is_some() || since(format!("user/{user}")) >= Some(certificate.issued) {
                return Err(Outcome::Revoked(Revoked::Certificate { id, user }));
            }
            if self.access.is_on && certificate.is_own && since(format!("deleted/{user}")) >= Some(certificate.issued) {
                return Err(Outcome::Revoked(Revoked::DeletedUser { id, user }));
            }
        }
        if credential.token.is_some_and(|id| !self.records.contains_key(&format!("tokens/{id:012x}"))) {
            return Err(Outcome::Revoked(Revoked::Token));
        }
        let password = item.user.and_then(|user| self.access.password_of(user));
        if self.access.is_on && credential.password.is_some() && credential.password != password {
            return Err(Outcome::Revoked(Revoked::Login));
        }
        Ok(())
    }
}

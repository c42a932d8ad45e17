//! The quotas that an operator sets, and the owners that quotas and shared limits count
//! (`docs/decisions/0034-fairness.md`).

use super::InvalidCommand;
use super::decode::Reader;
use super::encode::{length_u32, put_bytes};
use bytes::{BufMut, Bytes, BytesMut};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// What a quota limits. The state machine enforces the three kinds that have a constant here, and only
/// stores the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct QuotaKind(pub u8);

impl QuotaKind {
    /// The size of the current keys and values under a prefix.
    pub const BYTES: QuotaKind = QuotaKind(1);
    /// The number of keys under a prefix.
    pub const KEYS: QuotaKind = QuotaKind(2);
    /// The number of leases that a user has been granted.
    pub const LEASES: QuotaKind = QuotaKind(4);
}

/// The maximum of each quota, by its kind and its *subject*, which is a prefix or the name of a user.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Quotas(BTreeMap<QuotaKind, BTreeMap<Bytes, u64>>);

impl Quotas {
    /// Whether no quota is set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the maximum, if this quota is set.
    #[must_use]
    pub fn max(&self, kind: QuotaKind, subject: &[u8]) -> Option<u64> {
        self.0.get(&kind)?.get(subject).copied()
    }

    /// Sets a quota, or removes it if there is no maximum.
    pub fn set(&mut self, kind: QuotaKind, subject: Bytes, max: Option<u64>) {
        let subjects = self.0.entry(kind).or_default();
        match max {
            Some(max) => subjects.insert(subject, max),
            None => subjects.remove(&subject),
        };
        self.0.retain(|_, subjects| !subjects.is_empty());
    }

    /// Returns each quota as its kind, its subject and its maximum.
    pub fn iter(&self) -> impl Iterator<Item = (QuotaKind, &Bytes, u64)> {
        self.0.iter().flat_map(|(kind, subjects)| subjects.iter().map(|(subject, max)| (*kind, subject, *max)))
    }

    /// Returns the prefixes that have a quota. A prefix with two quotas appears twice.
    pub fn prefixes(&self) -> impl Iterator<Item = &Bytes> {
        self.iter().filter(|(kind, ..)| [QuotaKind::BYTES, QuotaKind::KEYS].contains(kind)).map(|quota| quota.1)
    }

    /// Encodes nothing if no quota is set.
    pub(super) fn encode(&self, out: &mut BytesMut) {
        if self.is_empty() {
            return;
        }
        out.put_u32(length_u32(self.iter().count()));
        for (kind, subject, max) in self.iter() {
            out.put_u8(kind.0);
            put_bytes(out, subject);
            out.put_u64(max);
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Quotas, InvalidCommand> {
        let mut quotas = Quotas::default();
        for _ in 0..if reader.bytes.is_empty() { 0 } else { reader.u32()? } {
            quotas.set(QuotaKind(reader.u8()?), Bytes::copy_from_slice(reader.prefixed()?), Some(reader.u64()?));
        }
        Ok(quotas)
    }
}

/// The caller that has asked for a lease or a session, or a group of such callers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Owner {
    /// The name of the user or in the certificate. It is empty for a client without a name.
    pub name: Arc<str>,
    /// The client's IP address.
    pub address: Option<IpAddr>,
    /// The port of the client's connection. It is set only together with the address.
    pub port: Option<u16>,
}

impl Owner {
    /// Returns the owner with this name, on the connection from this address.
    #[must_use]
    pub fn new(name: Arc<str>, address: Option<SocketAddr>) -> Owner {
        Owner { name, address: address.map(|it| it.ip()), port: address.map(|it| it.port()) }
    }

    pub(crate) fn encode(&self) -> BytesMut {
        let mut out = BytesMut::new();
        put_bytes(&mut out, self.name.as_bytes());
        let address = self.address.zip(self.port).map(|parts| SocketAddr::from(parts).to_string());
        put_bytes(&mut out, address.unwrap_or_default().as_bytes());
        out
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Owner, InvalidCommand> {
        let mut text = || str::from_utf8(reader.prefixed()?).map_err(|_| InvalidCommand::Name);
        Ok(Owner::new(text()?.into(), text()?.parse().ok()))
    }

    /// Decodes a row of the state. Returns `None` if the row is malformed.
    pub(crate) fn from_row(row: &[u8]) -> Option<Owner> {
        let mut reader = Reader { bytes: row };
        Owner::decode(&mut reader).ok().filter(|_| reader.finish().is_ok())
    }
}

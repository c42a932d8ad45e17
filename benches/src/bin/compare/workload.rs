//! The workload, which is the same for all stores.
//!
//! Keys have twelve bytes, contain a number, and are picked uniformly. Values are random slices of
//! a pool of random bytes, so no store gains by compression or by detecting unchanged values. Each
//! client has a random generator that is seeded with the client's index. So the n-th operation of a
//! client is the same for every store and in every round.

use anyhow::bail;
use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{Rng, RngExt, SeedableRng};
use serde::Serialize;

/// The size of the pool that values are cut from, without the length of one value.
const POOL_BYTES: usize = 1 << 20;
const POOL_SEED: u64 = 0x7261_6674_6b76;

/// The operation that a cell measures.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Operation {
    /// One key written, durably on a majority.
    Put,
    /// One key read, linearizably.
    Get,
}

impl std::fmt::Display for Operation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Operation::Put => "put",
            Operation::Get => "get",
        })
    }
}

/// The keys and values of a run.
pub(crate) struct Workload {
    keys: u64,
    value_bytes: usize,
    pool: Bytes,
}

impl Workload {
    /// Creates a workload.
    ///
    /// # Panics
    /// If `keys` is 0.
    pub(crate) fn new(keys: u64, value_bytes: usize) -> Workload {
        assert!(keys > 0, "a workload of {keys} keys has nothing to pick from");
        let mut pool = vec![0; POOL_BYTES + value_bytes];
        SmallRng::seed_from_u64(POOL_SEED).fill_bytes(&mut pool);
        Workload { keys, value_bytes, pool: pool.into() }
    }

    /// Returns the number of keys.
    pub(crate) fn keys(&self) -> u64 {
        self.keys
    }

    /// Returns the key with this number.
    pub(crate) fn key(number: u64) -> Bytes {
        format!("key/{number:08}").into()
    }

    /// Fails if this workload cannot have written `value`.
    pub(crate) fn check(&self, key: &Bytes, value: Option<&Bytes>) -> anyhow::Result<()> {
        match value {
            None => bail!("{} was written but was not found", String::from_utf8_lossy(key)),
            Some(value) if value.len() != self.value_bytes => bail!(
                "{} holds {} bytes, and only values of {} bytes were written",
                String::from_utf8_lossy(key),
                value.len(),
                self.value_bytes
            ),
            Some(_) => Ok(()),
        }
    }
}

/// The random choices of one client.
pub(crate) struct Choices {
    random: SmallRng,
}

impl Choices {
    pub(crate) fn of_client(client: usize) -> Choices {
        Choices { random: SmallRng::seed_from_u64(client as u64) }
    }

    pub(crate) fn key(&mut self, workload: &Workload) -> Bytes {
        Workload::key(self.random.random_range(0..workload.keys))
    }

    pub(crate) fn value(&mut self, workload: &Workload) -> Bytes {
        let start = self.random.random_range(0..=POOL_BYTES);
        workload.pool.slice(start..start + workload.value_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_makes_the_same_choices_every_time() {
        let workload = Workload::new(1000, 64);
        let choose = |client| {
            let mut choices = Choices::of_client(client);
            (0..50).map(|_| (choices.key(&workload), choices.value(&workload))).collect::<Vec<_>>()
        };
        assert_eq!(choose(7), choose(7));
        assert_ne!(choose(7), choose(8));
        assert!(choose(7).iter().all(|(key, value)| key.len() == 12 && value.len() == 64));
    }

    #[test]
    fn a_lost_or_cut_value_is_noticed() {
        let workload = Workload::new(1, 3);
        let key = Workload::key(0);
        workload.check(&key, Some(&Bytes::from_static(b"abc"))).unwrap();
        assert!(workload.check(&key, None).unwrap_err().to_string().contains("not found"));
        assert!(workload.check(&key, Some(&Bytes::from_static(b"ab"))).unwrap_err().to_string().contains("2 bytes"));
    }
}

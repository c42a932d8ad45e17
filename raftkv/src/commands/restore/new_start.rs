//! Options that `restore` and `recover` share.

use raft::{LogPosition, Membership, Term};
use storage::state::NewStart;

#[derive(clap::Args)]
pub(crate) struct NewStartArguments {
    /// Advance the revision by this amount. It must exceed the number of lost writes, so that
    /// revisions and fencing tokens never decrease
    #[arg(long, value_name = "COUNT", default_value_t = 1_000_000_000, value_parser = clap::value_parser!(u64).range(..=1 << 50))]
    bump_revision: u64,
    /// Discard the history, so that every watcher reads its keys again. Use this for Kubernetes and
    /// other programs whose caches may contain lost writes
    #[arg(long)]
    mark_compacted: bool,
}

impl NewStartArguments {
    /// Returns the starting point of a Raft group whose previous log ended at `last`.
    pub(crate) fn after(&self, last: LogPosition, cluster: &str, membership: Membership) -> NewStart {
        NewStart {
            cluster: cluster.to_owned(),
            membership,
            position: LogPosition { term: Term(last.term.0 + 1), index: last.index.next() },
            margin: self.bump_revision,
            compact: self.mark_compacted,
        }
    }
}

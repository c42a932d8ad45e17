//! `compact`: discards old revisions.

use super::purge;
use crate::commands::revisions::times::revision_at;
use crate::connection::connect;
use crate::connection::globals::Globals;
use crate::failure::Failure;
use crate::output::{print_result, print_stderr};
use clap::Args;
use client::{Client, Error, Level};
use protocol::proto::operations::{Times, TimesRequest};
use serde_json::json;

/// Discard old revisions
///
/// Keys can still be read and watched at this revision and later, but not at earlier revisions.
/// This cannot be undone. Nodes free the disk space in the background while they continue to serve
/// requests, so disk usage falls over the next few minutes. Scans and exports that are in progress
/// continue; the data that they still have to read is kept until they finish, for up to an hour.
///
/// Prints the oldest revision that can still be read. For the newest revision, see
/// `status -o json`, or `get --meta` for a single key.
///
/// With --purge, the command returns only when no file of any member contains a compacted value. That
/// rewrites all data of every member, and ends the scans and downloads of older data. Members that cannot be
/// reached are named, and the exit code is 5. Backups are not affected. Without a revision or a time,
/// --purge removes the values that are already compacted.
#[derive(Debug, Args)]
#[command(after_help = r#"Examples:
  raftkv-cli compact 1200
  raftkv-cli compact --at "2 hours ago"
  raftkv-cli del db/password && raftkv-cli compact --at now --purge"#)]
pub(crate) struct CompactArguments {
    /// The oldest revision to keep
    #[arg(value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..), required_unless_present_any = ["at", "purge"])]
    pub(crate) revision: Option<u64>,

    /// Keep the history from this time on: 10m, "2 hours ago", 14:05, "2026-12-29 14:05", or RFC 3339
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, conflicts_with = "revision")]
    pub(crate) at: Option<String>,

    /// Also remove the compacted values from the files of all members
    #[arg(long)]
    pub(crate) purge: bool,
}

pub(crate) async fn run(arguments: CompactArguments, globals: &Globals) -> Result<(), Failure> {
    let client = connect::client(globals)?;
    let revision = match &arguments.at {
        Some(time) => Some(revision_at(&client, time, Level::Linearizable).await?),
        None => arguments.revision,
    };
    let compacted = match revision {
        Some(revision) => match client.compact(revision).await {
            // A purge may be repeated, and a time cannot be expected to name a new revision.
            Err(Error::CompactedRevision { compacted: Some(oldest), .. })
                if arguments.purge || arguments.at.is_some() =>
            {
                oldest
            }
            result => result.map_err(failure)?,
        },
        None => already_compacted(&client).await?,
    };
    if !arguments.purge {
        return print_result(globals, compacted, &json!({ "compacted": compacted }));
    }
    let purged = purge::run(&client).await?;
    print_result(globals, compacted, &json!({ "compacted": compacted, "purged": purged }))
}

async fn already_compacted(client: &Client) -> Result<u64, Failure> {
    let Times { compacted, newest, .. } = client.times(TimesRequest::default()).await?;
    let everything = "raftkv-cli compact --at now --purge, to discard the whole history";
    if compacted == 0 {
        return Err(Failure::usage("nothing has been compacted, so there is nothing to purge").with_next(everything));
    }
    if compacted < newest {
        print_stderr(&format!(
            "warning: the values that were replaced after revision {compacted} stay in the history; try {everything}"
        ));
    }
    Ok(compacted)
}

fn failure(error: Error) -> Failure {
    let next = if matches!(error, Error::OutcomeUnknown { .. }) {
        "the same command again: compacting twice does no harm"
    } else if matches!(error, Error::CompactedRevision { .. }) {
        "use a later revision to discard more; the history before this revision is already compacted"
    } else if matches!(error, Error::FutureRevision { .. }) {
        "use an earlier revision; compacting at the latest revision discards all history"
    } else {
        return error.into();
    };
    Failure::from(error).with_next(next)
}

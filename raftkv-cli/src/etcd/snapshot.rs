//! Downloads a snapshot of etcd for its password hashes, which no other call reveals.
//!
//! The snapshot holds all of etcd's data. It is written to a file that has no name, so no other user can
//! open it, and it disappears with this process, however that ends.
//!
//! A migration can continue without a snapshot. Each error is therefore only a clause that names the cause.

use super::Etcd;
use super::connection::describe;
use backup::{EtcdAccess, EtcdSnapshot};
use etcd_api::etcdserverpb::{AuthUserListRequest, AuthUserListResponse, SnapshotRequest, SnapshotResponse};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use std::fs::File;
use std::io;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tonic::{Status, Streaming};

/// How often a download is tried. It fails if its member does, and the next attempt uses another member.
const ATTEMPTS_MAX: u32 = 3;
/// How long etcd may send nothing.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// Checks that etcd sends this user a snapshot, without downloading it.
pub(super) async fn probe(etcd: &Etcd) -> Result<(), String> {
    begin(etcd).await.map(drop)
}

/// Returns users and passwords that include every change that etcd has acknowledged before this call.
/// `revision_min` is an auth revision that etcd has reported, or zero.
pub(super) async fn read_access(etcd: &Etcd, revision_min: u64) -> Result<EtcdAccess, String> {
    let mut attempts = 1;
    loop {
        let failovers = etcd.failovers();
        let cause = match download_and_read(etcd).await {
            Ok(access) if access.revision >= revision_min && etcd.failovers() == failovers => return Ok(access),
            Ok(_) => "etcd has sent an outdated snapshot".to_owned(),
            Err(cause) => cause,
        };
        if attempts == ATTEMPTS_MAX {
            return Err(cause);
        }
        attempts += 1;
    }
}

async fn download_and_read(etcd: &Etcd) -> Result<EtcdAccess, String> {
    // A member saves its own state. This call goes through etcd's log, so that state is current afterwards.
    let listed = etcd.call::<_, AuthUserListResponse>("Auth/UserList", AuthUserListRequest {}).await;
    listed.map_err(|status| refused(&status))?;
    let file = download(etcd).await?;
    let read = spawn_blocking(|| EtcdSnapshot::open(file, |_| {})?.access()).await;
    read.expect("reading a snapshot does not panic")
        .map_err(|cause| format!("etcd's snapshot cannot be read ({cause})"))
}

async fn download(etcd: &Etcd) -> Result<File, String> {
    let (mut stream, first) = begin(etcd).await?;
    let unwritten = |cause: io::Error| {
        let folder = std::env::temp_dir();
        format!("etcd's snapshot cannot be stored in {} ({cause}), which TMPDIR can change", folder.display())
    };
    let mut file = tokio::fs::File::from_std(tempfile::tempfile().map_err(unwritten)?);
    let style = ProgressStyle::with_template("{bar:32} {bytes} of {total_bytes} of etcd's snapshot");
    let bar = ProgressBar::new(first.remaining_bytes.saturating_add(first.blob.len() as u64))
        .with_style(style.expect("the template is well-formed"))
        .with_finish(ProgressFinish::AndClear);
    let mut next = Some(first);
    while let Some(part) = next {
        file.write_all(&part.blob).await.map_err(unwritten)?;
        bar.inc(part.blob.len() as u64);
        next = receive(&mut stream).await?;
    }
    file.flush().await.map_err(unwritten)?;
    Ok(file.into_std().await)
}

/// Returns the stream and its first part.
async fn begin(etcd: &Etcd) -> Result<(Streaming<SnapshotResponse>, SnapshotResponse), String> {
    let opened = etcd.open_stream("Maintenance/Snapshot", tokio_stream::once(SnapshotRequest {})).await;
    let mut stream = opened.map_err(|status| refused(&status))?;
    let first = receive(&mut stream).await?.filter(|first| EtcdSnapshot::is_start(&first.blob));
    Ok((stream, first.ok_or("the server's snapshots do not have etcd's format")?))
}

async fn receive(stream: &mut Streaming<SnapshotResponse>) -> Result<Option<SnapshotResponse>, String> {
    let received = timeout(SILENCE_MAX, stream.message()).await.map_err(|_| "etcd has stopped sending its snapshot")?;
    received.map_err(|status| refused(&status))
}

fn refused(status: &Status) -> String {
    format!("etcd has not sent a snapshot ({})", describe(status))
}

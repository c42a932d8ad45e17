//! What a restore reads: a single file, or a destination of `raftkv backup`.

use super::point_in_time::{PointInTime, WITHOUT_CHANGES};
use crate::commands::backup::names::Stored;
use crate::commands::{Failure, tell};
use anyhow::{Context, anyhow};
use backup::{Contents, ReadError, Reader};
use indicatif::ProgressBar;
use protocol::internal::formats::date;
use replica::internal::exit::{CORRUPTION, OTHER, USAGE};
use std::path::Path;
use storage::state::{RocksEngine, RocksOptions, StateError, StateMachine};

pub(super) enum Source<'a> {
    File { path: &'a Path, identity: Option<&'a Path> },
    Point(Box<PointInTime>),
}

impl<'a> Source<'a> {
    /// A bucket needs the context of a Tokio runtime, in this and all other methods.
    pub(super) fn choose(
        path: &'a Path,
        at: Option<&str>,
        identity: Option<&'a Path>,
        with_role: bool,
    ) -> Result<Source<'a>, Failure> {
        let text = path.to_string_lossy();
        let is_bucket = text.starts_with("s3://");
        if with_role && !is_bucket {
            return Err(Failure::new(USAGE, anyhow!("--instance-role applies only to s3://BUCKET/PREFIX; omit it")));
        }
        let named = Stored::list(&[path.file_name().unwrap_or_default().to_string_lossy().into_owned()]).pop();
        if named.as_ref().is_some_and(|it| !it.has_full) {
            return Err(Failure::new(
                USAGE,
                anyhow!("{text} is only a part of a backup; name its directory or bucket"),
            ));
        }
        if at.is_none() && !is_bucket && !path.is_dir() {
            if named.is_some_and(|it| path.with_file_name(it.name.head()).exists()) {
                tell(WITHOUT_CHANGES);
            }
            return Ok(Source::File { path, identity });
        }
        Ok(Source::Point(Box::new(PointInTime::choose(&text, at, identity, with_role)?)))
    }

    /// Opens the full backup.
    pub(super) fn open(&self) -> Result<Reader, Failure> {
        match self {
            Source::File { path, identity } => Reader::open(path, *identity).map_err(|cause| self.unreadable(&cause)),
            Source::Point(point) => point.open(),
        }
    }

    pub(super) fn unreadable(&self, cause: &ReadError) -> Failure {
        match self {
            _ if matches!(cause, ReadError::Unpack { .. }) => Failure::new(OTHER, anyhow!("{cause}")),
            Source::File { path, .. } => {
                Failure::new(if cause.is_damage() { CORRUPTION } else { USAGE }, anyhow!("{}: {cause}", path.display()))
            }
            Source::Point(point) => point.unreadable_backup(cause),
        }
    }

    /// Applies the changes to the unpacked backup, and updates its description.
    pub(super) fn advance(&self, unpacked: &Path, contents: &mut Contents, bar: &ProgressBar) -> Result<(), Failure> {
        let Source::Point(point) = self else { return Ok(()) };
        let engine = RocksEngine::open(unpacked, &RocksOptions::SMALL).map_err(StateError::from);
        let mut machine = engine.and_then(StateMachine::open_existing).context("cannot open the full backup")?;
        let time_ms = point.replay(&mut machine, bar)?;
        machine.flush(true).context("cannot store the changes")?;
        bar.suspend(|| point.report(time_ms, machine.revision()));
        (contents.revision, contents.created) = (machine.revision(), date(time_ms / 1000));
        Ok(())
    }
}

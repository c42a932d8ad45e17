//! What a restore reads: a single file, or a destination of `raftkv backup`.

use super::later::LaterBackups;
use super::point_in_time::{PointInTime, WITHOUT_CHANGES};
use crate::commands::backup::list;
use crate::commands::backup::names::Stored;
use crate::commands::{Failure, progress_bar, tell};
use anyhow::{Context, anyhow};
use backup::{Contents, ReadError, Reader};
use replica::errors::exit::{CORRUPTION, OTHER, USAGE};
use std::path::{Path, PathBuf};

#[derive(Default, PartialEq, clap::Args)]
pub(super) struct Selection {
    /// Restore the cluster as it was at this time, from the files of `raftkv backup --follow`: 10m,
    /// "2 hours ago", 14:05, "2026-12-29 14:05", or RFC 3339
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    pub(super) at: Option<String>,
    /// Restore the cluster as it was at this revision
    #[arg(long, value_name = "REVISION", conflicts_with = "at")]
    pub(super) rev: Option<u64>,
    /// If the backups come from several clusters or restores: the history to use, as `raftkv catalog` names it
    #[arg(long, value_name = "NAME")]
    pub(super) history: Option<String>,
    /// For S3: use the role of this machine or container instead of access keys
    #[arg(long)]
    pub(super) instance_role: bool,
    /// For an encrypted backup: the file that contains the secret key, as written by age-keygen
    #[arg(long, value_name = "FILE")]
    pub(super) identity: Option<PathBuf>,
}

pub(super) enum Source<'a> {
    File(&'a Path, Box<Reader>),
    Point(Box<PointInTime>),
}

impl<'a> Source<'a> {
    /// A bucket needs the context of a Tokio runtime, in this and all other methods.
    pub(super) fn choose(path: &'a Path, selection: &Selection) -> Result<Source<'a>, Failure> {
        let text = path.to_string_lossy();
        let named = named(path);
        if named.as_ref().is_some_and(|it| !it.has_full) {
            return Err(Failure::new(
                USAGE,
                anyhow!("{text} is only a part of a backup; name its directory or bucket"),
            ));
        }
        let Selection { at, rev, history, instance_role, identity } = selection;
        if at.is_some()
            || rev.is_some()
            || history.is_some()
            || *instance_role
            || text.starts_with("s3://")
            || path.is_dir()
        {
            return Ok(Source::Point(Box::new(PointInTime::choose(&text, selection)?)));
        }
        if named.is_some_and(|it| path.with_file_name(it.name.head()).exists()) {
            tell(WITHOUT_CHANGES);
        }
        Source::file(path, identity.as_deref())
    }

    pub(super) fn file(path: &'a Path, identity: Option<&Path>) -> Result<Source<'a>, Failure> {
        Ok(Source::File(path, Box::new(Reader::open(path, identity).map_err(|cause| unreadable(path, &cause))?)))
    }

    /// Describes the full backup.
    pub(super) fn contents(&self) -> Result<Contents, Failure> {
        match self {
            Source::File(_, reader) => Ok(reader.header().contents.clone()),
            Source::Point(point) => point.contents(),
        }
    }

    /// Returns the highest revision of this cluster in the destination. A single file may have no destination.
    pub(super) fn known_revision(&self) -> u64 {
        match self {
            Source::File(path, reader) => {
                let folder = Path::new(".").join(path.with_file_name(""));
                let opened = named(path).and_then(|_| list::open(&folder.to_string_lossy(), false).ok());
                let header = reader.header();
                opened.map_or(0, |(_, catalog)| catalog.known_revision(&header.contents.cluster, header.lineage()))
            }
            Source::Point(point) => point.known_revision,
        }
    }

    /// Returns the other backups of this history. A single file may have none beside it.
    pub(super) fn later_backups(&self, identity: Option<&Path>) -> Option<LaterBackups> {
        let path = match self {
            Source::File(path, _) => path,
            Source::Point(point) => return Some(point.later_backups()),
        };
        let restored = named(path)?.name.stem();
        let (destination, catalog) =
            list::open(&Path::new(".").join(path.with_file_name("")).to_string_lossy(), false).ok()?;
        let mut histories = catalog.histories.into_iter();
        let history = histories.find(|it| it.backups.iter().any(|backup| backup.files.name.stem() == restored))?;
        Some(LaterBackups {
            destination: destination.into(),
            history,
            identity: identity.map(Path::to_owned),
            restored,
            is_whole: false,
        })
    }

    /// Creates a directory with the state, and describes that state.
    pub(super) fn unpack(self, folder: &Path) -> Result<Contents, Failure> {
        std::fs::create_dir(folder).with_context(|| format!("cannot create {}", folder.display()))?;
        match self {
            Source::File(path, reader) => {
                let contents = reader.header().contents.clone();
                let bar = progress_bar(reader.header().file_bytes());
                reader.unpack(folder, |bytes| bar.set_position(bytes)).map_err(|cause| unreadable(path, &cause))?;
                Ok(contents)
            }
            Source::Point(point) => point.unpack(folder),
        }
    }
}

fn named(path: &Path) -> Option<Stored> {
    Stored::list(&[path.file_name()?.to_string_lossy().into_owned()]).pop()
}

fn unreadable(path: &Path, cause: &ReadError) -> Failure {
    if matches!(cause, ReadError::Unpack { .. }) {
        return Failure::new(OTHER, anyhow!("{cause}"));
    }
    Failure::new(if cause.is_damage() { CORRUPTION } else { USAGE }, anyhow!("{}: {cause}", path.display()))
}

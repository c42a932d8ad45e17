//! Applies the changes of one chain to its full backup. A replay never continues behind a file that it cannot read.

use super::{Backup, Flaw, History};
use backup::ReadError;
use raft::{Entry, LogIndex};
use std::ops::RangeInclusive;
use storage::state::{Calendar, Engine, Replay, ReplayError, StateMachine, Stop};

/// The reason why a backup cannot be restored as asked.
#[derive(Debug)]
pub(in crate::commands) enum Obstacle {
    Unreadable(String, ReadError),
    Flaw(Flaw),
    /// The backup is intact, but ends before the stop.
    TooShort,
    /// The chain was still catching up, and ends before the full backup with this revision.
    Overtaken(u64),
    Inexact(ReplayError),
}

/// The time that a replay has reached, and why it has ended early.
#[derive(Debug)]
pub(in crate::commands) struct Replayed {
    pub(in crate::commands) time_ms: u64,
    pub(in crate::commands) obstacle: Option<Obstacle>,
}

impl Backup {
    /// `read` returns the entries of these files, in order. The later backups of `history` may know more about its clocks.
    pub(in crate::commands) fn replay<E: Engine, Files: Iterator<Item = Result<Vec<Entry>, ReadError>>>(
        &self,
        history: &History,
        machine: &mut StateMachine<E>,
        stop: Stop,
        read: impl Fn(Vec<RangeInclusive<u64>>) -> Files,
    ) -> Result<Replayed, ReplayError> {
        let first = machine.applied().index.0;
        let files = self.changes_after(first);
        let contents = || {
            let named =
                |(read, indexes): (Result<_, _>, _)| read.map_err(|cause| (self.files.name.changes(indexes), cause));
            read(files.clone()).zip(&files).map(named)
        };
        let mut calendar = Calendar::of(machine)?;
        let mut so_far = calendar.clone();
        if matches!(stop, Stop::Time(_)) {
            for entries in contents() {
                match entries {
                    Ok(entries) => entries.iter().for_each(|entry| calendar.read(entry)),
                    Err((_, cause)) if cause.is_damage() => break,
                    Err((name, cause)) => {
                        return Ok(Replayed { time_ms: 0, obstacle: Some(Obstacle::Unreadable(name, cause)) });
                    }
                }
            }
            let head = self.head.unwrap_or_default();
            calendar.dispute_through(LogIndex(head.skew_index), head.skew_ms);
            let heads = history.backups.iter().filter(|it| it.files.name >= self.files.name).filter_map(|it| it.head);
            heads.filter_map(|head| head.doubt()).for_each(|doubt| calendar.doubt(doubt));
        }
        let mut replay = Replay::begin(machine, stop, calendar)?;
        let mut obstacle = None;
        let mut contents = contents();
        while !replay.is_complete()
            && obstacle.is_none()
            && let Some(entries) = contents.next()
        {
            match entries {
                Ok(entries) => {
                    let applied = replay.apply(&entries)?;
                    entries.iter().take_while(|entry| entry.index <= applied).for_each(|entry| so_far.read(entry));
                }
                Err((name, cause)) => obstacle = Some(Obstacle::Unreadable(name, cause)),
            }
        }
        let reached_ms = so_far.reached_ms().unwrap_or(self.first_ms());
        let through_ms = self.last_ms();
        let obstacle = obstacle.or_else(|| self.flaw_after(first).map(Obstacle::Flaw));
        let doubt_ms = replay.doubt_ms();
        let is_complete = replay.finish()?;
        let revision = machine.revision();
        let newest_full = history.backups.iter().map(|it| it.files.name.revision).max().unwrap_or(0);
        let newest = *history.revisions().end();
        let (time_ms, obstacle) = match (stop, is_complete, obstacle) {
            (Stop::Time(time_ms), true, _) => (time_ms, None),
            (_, true, _) => (reached_ms, None),
            (_, false, Some(obstacle)) => (reached_ms, Some(obstacle)),
            (Stop::End, false, None) if self.is_chain() && revision < newest_full => {
                (through_ms, Some(Obstacle::Overtaken(newest_full)))
            }
            (Stop::End, false, None) => (through_ms, None),
            // The end of the chain was dated by the same doubtful clock.
            (Stop::Time(time_ms), false, None) if time_ms.abs_diff(through_ms) < doubt_ms && revision < newest => {
                return Err(ReplayError::Uncertain(revision, newest));
            }
            (Stop::Time(time_ms), false, None) if time_ms <= through_ms => (time_ms, None),
            (Stop::Time(_) | Stop::Revision(_), false, None) => (through_ms, Some(Obstacle::TooShort)),
        };
        Ok(Replayed { time_ms, obstacle })
    }
}

//! Restores a snapshot of etcd (`docs/decisions/0046-etcd-snapshots.md`).
//!
//! The snapshot is turned into the steps of a migration, which the ordinary state machine applies to a
//! new state. The restore then continues as it does for the state in a backup.
//!
//! | module | contents |
//! |---|---|
//! | `survey` | finds the history that can be replayed, and the limits that the cluster needs |
//! | `steps` | applies commands to the new state |
//! | `keys` | the steps for keys and leases |
//! | `access` | users, roles and passwords |

mod access;
mod keys;
mod steps;
mod survey;

use crate::commands::{Failure, progress_bar, tell};
use anyhow::anyhow;
use backup::{EtcdAccess, EtcdError, EtcdSnapshot};
use indicatif::ProgressBar;
use protocol::settings::Setting;
use raftkv::config::ClusterConfig;
use replica::errors::exit::{CORRUPTION, ExitStatus, OTHER, USAGE};
use signal_hook::consts::{SIGINT, SIGTERM};
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use steps::Steps;
use survey::Survey;

const INTERRUPTED: ExitStatus = ExitStatus(130);

/// A snapshot of etcd that is intact, and whose latest keys fit a cluster.
pub(super) struct EtcdSource {
    input: Input,
    survey: Survey,
    access: EtcdAccess,
    alarms: Vec<&'static str>,
}

/// The file, and the signal to stop reading it.
struct Input {
    path: PathBuf,
    snapshot: EtcdSnapshot,
    bytes: u64,
    is_interrupted: Arc<AtomicBool>,
}

impl EtcdSource {
    /// Whether this file is a database of etcd. A pipe is not examined, because that would consume its start.
    pub(super) fn is_at(path: &Path) -> bool {
        let mut start = [0; 20];
        path.is_file()
            && File::open(path).and_then(|mut file| file.read_exact(&mut start)).is_ok()
            && EtcdSnapshot::is_start(&start)
    }

    /// Reads the whole file twice, and writes nothing.
    pub(super) fn open(path: &Path) -> Result<EtcdSource, Failure> {
        let unreadable = |cause| unreadable(path, &cause);
        let file = File::open(path).map_err(EtcdError::Io).map_err(unreadable)?;
        let bytes = file.metadata()?.len();
        let bar = progress_bar(bytes).with_message("verifying");
        let snapshot = EtcdSnapshot::open(file, |bytes| bar.set_position(bytes)).map_err(unreadable)?;
        drop(bar);
        let access = snapshot.access().map_err(unreadable)?;
        let alarms = snapshot.alarms().map_err(unreadable)?;
        let input = Input { path: path.to_owned(), snapshot, bytes, is_interrupted: Arc::default() };
        Ok(EtcdSource { survey: Survey::of(&input)?, input, access, alarms })
    }

    /// Names the state, so that a repeated command can be recognized.
    pub(super) fn describe(&self) -> String {
        let checksum = hex::encode(&self.input.snapshot.checksum()[..8]);
        format!("{} of etcd, from the snapshot with the checksum {checksum}", self.survey.latest)
    }

    /// Lets Ctrl-C and SIGTERM end the restore with an error, so that its files are removed. A second signal
    /// terminates the process at once.
    pub(super) fn handle_signals(&self) -> Result<(), Failure> {
        for signal in [SIGINT, SIGTERM] {
            let flag = &self.input.is_interrupted;
            signal_hook::flag::register_conditional_shutdown(signal, INTERRUPTED.0.into(), flag.clone())?;
            signal_hook::flag::register(signal, flag.clone())?;
        }
        Ok(())
    }

    /// Fails once a signal has arrived.
    pub(super) fn check_signals(&self) -> Result<(), Failure> {
        self.input.check_signals()
    }

    /// Raises the limits of a new cluster as far as the snapshot needs.
    pub(super) fn raise_limits(&self, cluster: &mut ClusterConfig) {
        let [key_bytes, value_bytes, leases] = self.survey.limits().map(|(_, value)| value);
        cluster.key_bytes_max = key_bytes;
        cluster.value_bytes_max = value_bytes;
        cluster.limits.leases_max = u32::try_from(leases).expect("the setting has a smaller maximum");
        for (setting, value) in self.raised_limits() {
            tell(&format!("The snapshot needs a higher {}, so it is set to {}.", setting.key(), setting.show(value)));
        }
    }

    /// Returns the settings whose defaults are too low for the snapshot, with the values that it needs.
    pub(super) fn raised_limits(&self) -> impl Iterator<Item = (Setting, u64)> {
        self.survey.limits().into_iter().filter(|(setting, value)| *value > setting.default_value())
    }

    /// Creates a directory with the state, and tells the operator how that state differs from etcd's.
    pub(super) fn unpack(&self, folder: &Path, allows_unknown: bool) -> Result<(), Failure> {
        let mut steps = Steps::begin(folder)?;
        let mut notes = keys::restore(&self.input, &self.survey, &mut steps, &folder.with_extension("index.tmp"))?;
        notes.extend(access::restore(&self.access, allows_unknown, &mut steps)?);
        steps.finish()?;
        if self.alarms.contains(&"NOSPACE") {
            notes.push("etcd's alarm NOSPACE was active. It is not restored.".to_owned());
        }
        if self.alarms.contains(&"CORRUPT") {
            notes.push(
                "warning: etcd's alarm CORRUPT was active, so its members may have had different data, or a migration \
                 had fenced it. The alarm is not restored."
                    .to_owned(),
            );
        }
        notes.iter().for_each(|note| tell(note));
        Ok(())
    }
}

impl Input {
    /// Adds the name of the file and an exit code to an error.
    fn checked<T>(&self, result: Result<T, EtcdError>) -> Result<T, Failure> {
        self.check_signals()?;
        result.map_err(|cause| unreadable(&self.path, &cause))
    }

    fn check_signals(&self) -> Result<(), Failure> {
        if self.is_interrupted.load(Ordering::Relaxed) {
            return Err(Failure::new(INTERRUPTED, anyhow!("interrupted; nothing was restored")));
        }
        Ok(())
    }

    /// Shows the progress of one pass through the file.
    fn progress(&self, activity: &'static str) -> ProgressBar {
        progress_bar(self.bytes).with_message(activity)
    }

    /// Returns the error for a snapshot that is intact, but has data that no cluster can hold.
    fn unfit(&self, cause: &str, remedy: &str) -> Failure {
        let next = format!("restore the snapshot with `etcdutl snapshot restore`, {remedy}, and save another snapshot");
        Failure::new(OTHER, anyhow!("{}: {cause}; nothing was restored\n  try: {next}", self.path.display()))
    }
}

fn unreadable(path: &Path, cause: &EtcdError) -> Failure {
    Failure::new(if cause.is_damage() { CORRUPTION } else { USAGE }, anyhow!("{}: {cause}", path.display()))
}

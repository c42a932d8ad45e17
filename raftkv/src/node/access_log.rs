//! Writes the access log: one JSON object per line (`docs/operations/security.md`).
//!
//! Requests never wait for this file. Lines wait in a bounded queue, and lines that do not fit or
//! cannot be written are dropped and counted.

use crate::config::Configuration;
use crate::node::blocking::blocking;
use jiff::Timestamp;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Notify;
use transport::LogLimit;

const QUEUE_BYTES_MAX: usize = 4 << 20;
/// A file of this size is renamed to `NAME.1`, which replaces the previous such file.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// The access log of a node.
pub(crate) struct AccessLog {
    path: PathBuf,
    node: String,
    /// Whether the writes of clients are logged.
    pub(crate) has_writes: bool,
    queue: Mutex<String>,
    queued: Notify,
    /// Anybody can cause denials, and they must not push the changes out of the file quickly.
    denials: LogLimit,
    dropped: AtomicU64,
    error: Mutex<Option<String>>,
}

impl AccessLog {
    /// Begins with a record of the settings, which can change only when a node starts.
    pub(crate) fn new(config: &Configuration) -> AccessLog {
        let access_log = &config.access_log;
        let log = AccessLog {
            path: access_log.path.clone().unwrap_or_else(|| config.node.data_dir.join("access.log")),
            node: config.own_member().name.clone(),
            has_writes: access_log.writes,
            queue: Mutex::default(),
            queued: Notify::new(),
            denials: LogLimit::default(),
            dropped: AtomicU64::new(0),
            error: Mutex::default(),
        };
        let configuration = toml::from_str::<Value>(&config.text()).ok();
        log.record(None, None, "start", "ok", &json!({ "version": crate::VERSION, "settings": configuration }));
        log
    }

    /// Records an action. `details` is an object, and must contain neither values nor secrets.
    pub(crate) fn record(
        &self,
        user: Option<&str>,
        address: Option<SocketAddr>,
        action: &str,
        outcome: &str,
        details: &Value,
    ) {
        let time = format!("{:.3}", Timestamp::now());
        let line = json!({
            "time": time, "node": self.node, "user": user,
            "action": action, "outcome": outcome, "details": details, "address": address
        });
        let (line, mut queue) = (format!("{line}\n"), self.queue.lock());
        if queue.len() + line.len() > QUEUE_BYTES_MAX {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        } else {
            queue.push_str(&line);
            self.queued.notify_one();
        }
    }

    /// Records that a client was denied, at a limited rate.
    pub(crate) fn denied(&self, user: Option<&str>, address: Option<SocketAddr>, action: &str, reason: &str) {
        if let Some(suppressed) = self.denials.admit() {
            self.record(user, address, action, "denied", &json!({ "reason": reason, "suppressed": suppressed }));
        }
    }

    pub(crate) fn dropped_lines(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }

    /// Returns the reason why the latest lines could not be written.
    pub(crate) fn error(&self) -> Option<String> {
        self.error.lock().clone()
    }

    /// Writes the queued lines. Runs until the future is dropped.
    pub(crate) async fn keep_written(self: Arc<Self>) {
        loop {
            self.queued.notified().await;
            self.clone().flush().await;
        }
    }

    pub(crate) async fn flush(self: Arc<Self>) {
        let lines = std::mem::take(&mut *self.queue.lock());
        if lines.is_empty() {
            return;
        }
        blocking(move || {
            let error = append(&self.path, &lines).err().map(|cause| format!("{}: {cause}", self.path.display()));
            if let Some(error) = &error {
                self.dropped.fetch_add(lines.lines().count() as u64, Ordering::Relaxed);
                if self.error().is_none() {
                    tracing::warn!(error, "cannot write the access log");
                }
            }
            *self.error.lock() = error;
        })
        .await;
    }
}

/// Opens the file for each write, so that other programs can rotate it without a signal.
fn append(path: &Path, lines: &str) -> io::Result<()> {
    if fs::symlink_metadata(path).is_ok_and(|file| file.is_file() && file.len() >= FILE_BYTES_MAX) {
        fs::rename(path, path.with_added_extension("1"))?;
    }
    OpenOptions::new().create(true).append(true).mode(0o640).open(path)?.write_all(lines.as_bytes())
}

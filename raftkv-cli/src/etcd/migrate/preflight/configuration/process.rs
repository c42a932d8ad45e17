//! Reads the environment and the configuration file of a member of etcd that runs on this machine.

use super::ConfigurationFile;
use super::files::values_of;
use crate::etcd::dial::Target;
use std::fs;
use std::net::UdpSocket;
use std::path::PathBuf;
use tokio::net::lookup_host;

/// The directory of a process in `/proc`.
pub(super) struct Process(PathBuf);

impl Process {
    /// Lists the processes that could be listening at the target. Without a command line, their name must be `etcd`.
    pub(super) async fn find(line: Option<&[String]>, target: &Target) -> Vec<Process> {
        let mut addresses = lookup_host((&target.host[..], 0)).await.into_iter().flatten();
        if !addresses.any(|address| UdpSocket::bind(address).is_ok()) {
            return Vec::new();
        }
        let own_network = fs::read_link("/proc/self/ns/net").ok();
        let is_match = |process: &Process| {
            let is_etcd = match line {
                Some(line) => process.command_line().is_some_and(|found| found == line),
                None => fs::read(process.0.join("comm")).is_ok_and(|name| name == b"etcd\n"),
            };
            is_etcd && fs::read_link(process.0.join("ns/net")).ok() == own_network
        };
        fs::read_dir("/proc").into_iter().flatten().flatten().map(|it| Process(it.path())).filter(is_match).collect()
    }

    fn command_line(&self) -> Option<Vec<String>> {
        Some(fs::read_to_string(self.0.join("cmdline")).ok()?.split_terminator('\0').map(str::to_owned).collect())
    }

    /// Returns the settings of the process, or `None` if this user may not examine it.
    pub(super) fn configuration(&self) -> Option<Vec<ConfigurationFile>> {
        let environment = fs::read(self.0.join("environ")).ok()?;
        let mut words = self.command_line()?;
        words.extend(environment.split(|byte| *byte == 0).map(|word| String::from_utf8_lossy(word).into_owned()));
        let file =
            values_of(&words).get("config-file").and_then(|path| ConfigurationFile::read(&self.resolve(path)).ok());
        Some([ConfigurationFile::Process(words)].into_iter().chain(file).collect())
    }

    /// Returns the path under which this program sees a file of the process, which may be in a container.
    pub(super) fn resolve(&self, path: &str) -> PathBuf {
        path.strip_prefix('/').map_or_else(|| self.0.join("cwd").join(path), |rest| self.0.join("root").join(rest))
    }
}

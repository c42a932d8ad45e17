//! Reads the environment and the configuration file of a member of etcd that runs on this machine.

use super::{ConfigurationFile, Values, flag_of};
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

    pub(super) fn command_line(&self) -> Option<Vec<String>> {
        Some(fs::read_to_string(self.0.join("cmdline")).ok()?.split_terminator('\0').map(str::to_owned).collect())
    }

    /// Returns `None` if this user may not examine the process.
    pub(super) fn configuration(&self, flags: &Values) -> Option<Vec<ConfigurationFile>> {
        let environment = fs::read(self.0.join("environ")).ok()?;
        let assignments = environment.split(|byte| *byte == 0).map(String::from_utf8_lossy);
        let variables: Values = assignments
            .filter_map(|it| it.split_once('=').and_then(|(name, value)| Some((flag_of(name)?, value.to_owned()))))
            .collect();
        let path = flags.get("config-file").or(variables.get("config-file"));
        let file = path.and_then(|path| Some(ConfigurationFile::read(&self.resolve(path)).ok()?.0));
        Some([ConfigurationFile::Variables(variables)].into_iter().chain(file).collect())
    }

    /// Returns the path under which this program sees a file of the process, which may be in a container.
    pub(super) fn resolve(&self, path: &str) -> PathBuf {
        path.strip_prefix('/').map_or_else(|| self.0.join("cwd").join(path), |rest| self.0.join("root").join(rest))
    }
}

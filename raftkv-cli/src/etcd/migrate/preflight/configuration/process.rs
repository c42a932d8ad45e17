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
    /// Lists the processes with this command line that could be listening at the target.
    pub(super) async fn find(line: &[String], target: &Target) -> Vec<Process> {
        let mut addresses = lookup_host((&target.host[..], 0)).await.into_iter().flatten();
        if !addresses.any(|address| UdpSocket::bind(address).is_ok()) {
            return Vec::new();
        }
        let expected: Vec<u8> = line.iter().flat_map(|word| word.bytes().chain([0])).collect();
        let own_network = fs::read_link("/proc/self/ns/net").ok();
        let is_match = |path: &PathBuf| {
            fs::read(path.join("cmdline")).is_ok_and(|found| found == expected)
                && fs::read_link(path.join("ns/net")).ok() == own_network
        };
        fs::read_dir("/proc")
            .into_iter()
            .flatten()
            .flatten()
            .map(|it| it.path())
            .filter(is_match)
            .map(Process)
            .collect()
    }

    /// Returns `None` if this user may not examine the process.
    pub(super) fn configuration(&self, flags: &Values) -> Option<Vec<ConfigurationFile>> {
        let environment = fs::read(self.0.join("environ")).ok()?;
        let assignments = environment.split(|byte| *byte == 0).map(String::from_utf8_lossy);
        let variables: Values = assignments
            .filter_map(|it| it.split_once('=').and_then(|(name, value)| Some((flag_of(name)?, value.to_owned()))))
            .collect();
        let path = flags.get("config-file").or(variables.get("config-file"));
        let file = path.and_then(|path| ConfigurationFile::read(&self.resolve(path)).ok());
        Some([ConfigurationFile::Variables(variables)].into_iter().chain(file).collect())
    }

    /// Returns the path under which this program sees a file of the process, which may be in a container.
    pub(super) fn resolve(&self, path: &str) -> PathBuf {
        path.strip_prefix('/').map_or_else(|| self.0.join("cwd").join(path), |rest| self.0.join("root").join(rest))
    }
}

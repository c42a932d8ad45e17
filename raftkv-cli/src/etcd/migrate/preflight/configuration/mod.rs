//! Finds out how etcd is configured, and how much of that is unknown.
//!
//! etcd publishes its command line at `/debug/vars`, but neither its environment nor its configuration
//! file. Those come from the process itself if it runs on this machine, or from the operator's copy of it. A setting
//! that is not found counts as absent only if all of these sources are known.

mod files;
mod process;

pub(crate) use files::ConfigurationFile;
pub(super) use files::SAVE_THE_PROCESS;

use crate::etcd::Etcd;
use crate::etcd::dial::Target;
use process::Process;
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// Settings by the names of etcd's flags, without the leading dashes.
type Values = BTreeMap<String, String>;

/// The settings of one member of etcd.
pub(super) struct Configuration {
    values: Values,
    /// Why some settings may be missing. `None` if every source was read.
    pub(super) gap: Option<&'static str>,
    process: Option<Process>,
    /// Whether etcd has responded to a request of the v2 API.
    has_v2_response: bool,
}

#[derive(Deserialize)]
struct Variables {
    cmdline: Vec<String>,
}

/// A response of the v2 API. It has an error code if the client lacks a permission.
#[derive(Deserialize)]
struct V2Response {
    node: Option<IgnoredAny>,
    #[serde(rename = "errorCode")]
    error_code: Option<u64>,
}

impl Configuration {
    /// Reads the settings of the member in use.
    pub(super) async fn discover(etcd: &Etcd, given: &[ConfigurationFile]) -> Configuration {
        let target = etcd.target();
        let line = target.fetch_json::<Variables>("/debug/vars", etcd.timeout()).await.map(|it| it.cmdline);
        // Several members on one machine can have the same command line.
        let mut local = Process::find(line.as_deref(), target).await.into_iter().filter_map(|process| {
            let own = process.configuration()?;
            Configuration::combine(None, &own).listens_on(target).then_some((process, own))
        });
        let mut found = match (local.next(), local.next()) {
            (Some((process, own)), None) => {
                Configuration { process: Some(process), ..Configuration::combine(None, &[&own, given].concat()) }
            }
            _ => Configuration::combine(line.as_deref(), given),
        };
        let v2 = target.fetch_json::<V2Response>("/v2/keys/", etcd.timeout()).await;
        found.has_v2_response = v2.is_some_and(|it| it.node.is_some() || it.error_code.is_some());
        found
    }

    /// `line` is the command line that etcd has published. The first file of each kind counts.
    fn combine(line: Option<&[String]>, files: &[ConfigurationFile]) -> Configuration {
        let process =
            files.iter().find_map(|it| if let ConfigurationFile::Process(words) = it { Some(words) } else { None });
        let yaml =
            files.iter().find_map(|it| if let ConfigurationFile::Yaml(values) = it { Some(values) } else { None });
        let published = line.map(parse_flags);
        let (values, gap) = match (process.map(|words| files::values_of(words)), published) {
            (Some(values), Some(flags)) if flags.keys().any(|flag| !values.contains_key(flag)) => {
                (values.into_iter().chain(flags).collect(), Some("etcd has flags that the file of --etcd-config lacks"))
            }
            (Some(values), flags) => (values.into_iter().chain(flags.into_iter().flatten()).collect(), None),
            (None, Some(flags)) => (flags, Some("etcd may have variables in addition to its command line")),
            (None, None) => (Values::new(), Some("etcd does not show its command line")),
        };
        // With a configuration file, etcd ignores its other flags and variables.
        let (values, gap) = match (values.get("config-file").is_some_and(|path| !path.is_empty()), yaml) {
            (true, Some(yaml)) => (yaml.clone(), None),
            (true, None) => (Values::new(), Some("etcd has its settings in the file of its --config-file")),
            // A restriction in the file counts even if the file may not be in use.
            (false, Some(yaml)) if gap.is_some() => (yaml.clone().into_iter().chain(values).collect(), gap),
            (false, _) => (values, gap),
        };
        Configuration { values, gap, process: None, has_v2_response: false }
    }

    /// Distrusts settings that do not explain how etcd behaves, because they may belong to another process.
    pub(super) fn compare_with(&mut self, has_tls: bool, needs_certificate: bool, is_remote: bool) {
        let is_explained = (!has_tls || self.explains_tls())
            && (!needs_certificate || self.requires_certificates())
            && (!self.has_v2_response || self.is_set("enable-v2"))
            && (!is_remote || self.is_set("listen-client-urls"));
        if !is_explained {
            self.gap.get_or_insert("the settings that were read do not explain how etcd behaves");
        }
    }

    pub(super) fn serves_v2(&self) -> bool {
        self.has_v2_response || self.is_set("enable-v2")
    }

    pub(super) fn explains_tls(&self) -> bool {
        self.is_set("cert-file") || self.is_set("auto-tls")
    }

    /// Either setting makes etcd require a client certificate.
    pub(super) fn requires_certificates(&self) -> bool {
        self.is_set("client-cert-auth") || self.is_set("trusted-ca-file")
    }

    pub(super) fn value(&self, flag: &str) -> Option<&str> {
        self.values.get(flag).map(String::as_str)
    }

    /// Whether a setting is known to be neither empty nor off.
    pub(super) fn is_set(&self, flag: &str) -> bool {
        self.value(flag).is_some_and(|text| !["", "0", "f", "false"].contains(&&text.to_ascii_lowercase()[..]))
    }

    /// Returns the URLs on which etcd serves clients, if they are known.
    pub(super) fn listen_urls(&self) -> Option<Vec<&str>> {
        let default = self.gap.is_none().then_some("http://localhost:2379");
        let main = self.value("listen-client-urls").filter(|urls| !urls.is_empty()).or(default)?;
        let all = [main].into_iter().chain(self.value("listen-client-http-urls")).flat_map(|urls| urls.split(','));
        Some(all.map(str::trim).filter(|url| !url.is_empty()).collect())
    }

    /// Returns the path of the file that a setting names, if etcd runs on this machine.
    pub(super) fn local_path(&self, flag: &str) -> Option<PathBuf> {
        Some(self.process.as_ref()?.resolve(self.value(flag)?))
    }

    fn listens_on(&self, target: &Target) -> bool {
        let hosts = [&target.host[..], "localhost", "0.0.0.0", "::"];
        let mut addresses = self.listen_urls().into_iter().flatten().filter_map(|url| {
            let (host, port) = url.split_once("://")?.1.trim_end_matches('/').rsplit_once(':')?;
            Some((host.trim_matches(['[', ']']), port.parse::<u16>().ok()?))
        });
        let is_name = target.host.parse::<std::net::IpAddr>().is_err();
        addresses.any(|(host, port)| port == target.port && (is_name || hosts.contains(&host)))
    }
}

/// Parses flags in any of the forms that Go accepts. The last value of a flag counts.
fn parse_flags(words: &[String]) -> Values {
    let flags = words.iter().enumerate().filter_map(|(position, word)| {
        let flag = word.strip_prefix('-')?.trim_start_matches('-');
        let next = words.get(position + 1).filter(|next| !next.starts_with('-'));
        Some(flag.split_once('=').unwrap_or((flag, next.map_or("true", String::as_str))))
    });
    flags.map(|(flag, value)| (flag.to_owned(), value.to_owned())).collect()
}

/// Converts a variable such as `ETCD_DATA_DIR` to the name of its flag.
fn flag_of(variable: &str) -> Option<String> {
    Some(variable.strip_prefix("ETCD_")?.to_ascii_lowercase().replace('_', "-"))
}

#[cfg(test)]
mod tests {
    use super::ConfigurationFile::{Process, Yaml};
    use super::*;

    fn words(line: &str) -> Vec<String> {
        line.split_whitespace().map(str::to_owned).collect()
    }

    fn flags(line: &str) -> Values {
        parse_flags(&words(line))
    }

    #[test]
    fn flags_are_found_in_every_form() {
        let found = flags("-a 1 --b=2 --b-c=3 --d --a=4 -e");
        let values = ["a", "b", "b-c", "d", "e", "f"].map(|flag| found.get(flag).map(String::as_str));
        assert_eq!(values, [Some("4"), Some("2"), Some("3"), Some("true"), Some("true"), None]);
    }

    #[test]
    fn a_setting_is_absent_only_if_every_source_was_read() {
        let list = || Yaml(flags("--client-crl-file=list"));
        let process = |line| Process(words(line));
        for (line, files, is_complete, has_list) in [
            (None, vec![], false, false),
            (Some("etcd --name=a"), vec![], false, false),
            (Some("etcd --name=a"), vec![process("etcd --name=a ETCD_CLIENT_CRL_FILE=list")], true, true),
            (Some("etcd --client-crl-file=list"), vec![process("etcd ETCD_NAME=a")], false, true),
            (None, vec![process("etcd --name=a")], true, false),
            (None, vec![list()], false, true),
            (Some("etcd"), vec![list()], false, true),
            (Some("etcd --config-file=f"), vec![list()], true, true),
            (None, vec![process("etcd ETCD_CONFIG_FILE=f ETCD_CLIENT_CRL_FILE=list")], false, false),
            (None, vec![process("etcd --config-file=f --client-crl-file=list"), Yaml(flags("--name=a"))], true, false),
        ] {
            let found = Configuration::combine(line.map(words).as_deref(), &files);
            assert_eq!(
                (found.gap.is_none(), found.is_set("client-crl-file")),
                (is_complete, has_list),
                "{line:?} {files:?}"
            );
        }
    }

    #[test]
    fn a_file_that_does_not_explain_what_etcd_does_is_not_the_whole_configuration() {
        let is_complete = |line| {
            let mut found = Configuration::combine(None, &[Process(words(line))]);
            found.compare_with(true, true, true);
            found.gap.is_none()
        };
        assert!(is_complete("--cert-file=c --trusted-ca-file=t --listen-client-urls=u"));
        assert!(!is_complete("--cert-file=c --client-cert-auth=False --listen-client-urls=u"));
        assert!(!is_complete("--trusted-ca-file=t --listen-client-urls=u"));
        assert!(!is_complete("--cert-file=c --trusted-ca-file=t"));
    }
}

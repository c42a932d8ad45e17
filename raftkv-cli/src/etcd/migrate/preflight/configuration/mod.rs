//! Finds out how etcd is configured, and how much of that is unknown.
//!
//! etcd publishes its command line at `/debug/vars`, but neither its environment nor its configuration
//! file. Those come from the operator, or from the process itself if it runs on this machine. A setting
//! that is not found counts as absent only if all of these sources are known.

mod files;
mod process;

pub(crate) use files::ConfigurationFile;

use crate::etcd::Etcd;
use crate::etcd::dial::Target;
use process::Process;
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// Settings by the names of etcd's flags, without the leading dashes.
type Values = BTreeMap<String, String>;

/// How much is known about etcd's settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Knowledge {
    /// Every source of settings was read.
    Complete,
    /// The command line explains what etcd does, but variables may add to it.
    CommandLine,
    /// etcd evidently has settings in a place that was not read.
    Partial,
    /// The endpoint serves only gRPC, so etcd has a listener and settings that were not seen.
    Hidden,
    /// The server does not publish its command line.
    Nothing,
}

/// The settings of one member of etcd.
pub(super) struct Configuration {
    values: Values,
    pub(super) knowledge: Knowledge,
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
        let flags_of = |line: &[String]| parse_flags(line.get(1..).unwrap_or_default());
        // Several members on one machine can have the same command line.
        let mut local = Process::find(line.as_deref(), target).await.into_iter().filter_map(|process| {
            let flags = flags_of(&process.command_line()?);
            let own = process.configuration(&flags)?;
            Configuration::combine(Some(flags.clone()), &own).listens_on(target).then_some((process, flags, own))
        });
        let mut found = match (local.next(), local.next()) {
            (Some((process, flags, own)), None) => {
                Configuration { process: Some(process), ..Configuration::combine(Some(flags), &[given, &own].concat()) }
            }
            _ => Configuration::combine(line.as_deref().map(flags_of), given),
        };
        if found.knowledge == Knowledge::Nothing
            && target.fetch_json::<IgnoredAny>("/version", etcd.timeout()).await.is_none()
        {
            found.knowledge = Knowledge::Hidden;
        }
        let v2 = target.fetch_json::<V2Response>("/v2/keys/", etcd.timeout()).await;
        found.has_v2_response = v2.is_some_and(|it| it.node.is_some() || it.error_code.is_some());
        found
    }

    fn combine(flags: Option<Values>, files: &[ConfigurationFile]) -> Configuration {
        let mut variables: Option<Values> = None;
        let mut yaml: Option<Values> = None;
        for file in files {
            let (all, values) = match file {
                ConfigurationFile::Variables(values) => (&mut variables, values),
                ConfigurationFile::Yaml(values) => (&mut yaml, values),
            };
            all.get_or_insert_default().extend(values.clone());
        }
        let has_flags = flags.as_ref().is_some_and(|flags| !flags.is_empty());
        let knowledge = match (&variables, &yaml) {
            (Some(_), _) => Knowledge::Complete,
            (None, _) if has_flags => Knowledge::CommandLine,
            (None, Some(_)) => Knowledge::Complete,
            (None, None) if flags.is_some() => Knowledge::Partial,
            (None, None) => Knowledge::Nothing,
        };
        let outside: Values = variables.into_iter().chain(flags).flatten().collect();
        // With a configuration file, etcd ignores its other flags and variables.
        let (values, knowledge) = match (outside.get("config-file").is_some_and(|path| !path.is_empty()), yaml) {
            (true, Some(yaml)) => (yaml, Knowledge::Complete),
            (true, None) => (Values::new(), Knowledge::Partial),
            (false, yaml) => (yaml.into_iter().flatten().chain(outside).collect(), knowledge),
        };
        Configuration { values, knowledge, process: None, has_v2_response: false }
    }

    /// Lowers the knowledge if the known settings do not explain how etcd behaves.
    ///
    /// The member's name is no evidence, because the units of distributions set it for every installation.
    pub(super) fn compare_with(&mut self, has_tls: bool, needs_certificate: bool, is_remote: bool) {
        let is_explained = (!has_tls || self.explains_tls())
            && (!needs_certificate || self.requires_certificates())
            && (!self.has_v2_response || self.is_set("enable-v2"))
            && (!is_remote || self.is_set("listen-client-urls"))
            // etcd accepts listeners from flags and variables only together with advertised URLs.
            && (self.knowledge != Knowledge::CommandLine || self.is_set("listen-client-urls") <= self.is_set("advertise-client-urls"));
        if !is_explained && matches!(self.knowledge, Knowledge::Complete | Knowledge::CommandLine) {
            self.knowledge = Knowledge::Partial;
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
        let default = (self.knowledge == Knowledge::Complete).then_some("http://localhost:2379");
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
    use super::ConfigurationFile::{Variables, Yaml};
    use super::Knowledge::{CommandLine, Complete, Nothing, Partial};
    use super::*;

    fn flags(line: &str) -> Values {
        parse_flags(&line.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn flags_are_found_in_every_form() {
        let found = flags("-a 1 --b=2 --b-c=3 --d --a=4 -e");
        let values = ["a", "b", "b-c", "d", "e", "f"].map(|flag| found.get(flag).map(String::as_str));
        assert_eq!(values, [Some("4"), Some("2"), Some("3"), Some("true"), Some("true"), None]);
    }

    #[test]
    fn a_setting_is_absent_only_if_every_source_was_read() {
        let list = || flags("--client-crl-file=list");
        for (line, files, knowledge, has_list) in [
            (None, vec![], Nothing, false),
            (Some(""), vec![], Partial, false),
            (Some("--name=a"), vec![], CommandLine, false),
            (Some("--name=a"), vec![Variables(list())], Complete, true),
            (Some("--name=a"), vec![Yaml(list())], CommandLine, true),
            (Some(""), vec![Yaml(list())], Complete, true),
            (Some("--config-file=f"), vec![Variables(list())], Partial, false),
            (Some(""), vec![Variables(flags("--config-file=f"))], Partial, false),
            (Some("--config-file=f"), vec![Variables(list()), Yaml(flags("--name=a"))], Complete, false),
        ] {
            let found = Configuration::combine(line.map(flags), &files);
            assert_eq!((found.knowledge, found.is_set("client-crl-file")), (knowledge, has_list), "{line:?} {files:?}");
        }
    }

    #[test]
    fn a_file_that_does_not_explain_what_etcd_does_is_not_the_whole_configuration() {
        let judge = |line| {
            let mut found = Configuration::combine(Some(Values::new()), &[Variables(flags(line))]);
            found.compare_with(true, true, true);
            found.knowledge
        };
        assert_eq!(judge("--cert-file=c --trusted-ca-file=t --listen-client-urls=u"), Complete);
        assert_eq!(judge("--cert-file=c --client-cert-auth=False --listen-client-urls=u"), Partial);
        assert_eq!(judge("--trusted-ca-file=t --listen-client-urls=u"), Partial);
        assert_eq!(judge("--cert-file=c --trusted-ca-file=t"), Partial);
    }
}

//! Reads the files of `--etcd-config`: variables as systemd, a shell or Docker reads them, or etcd's YAML.

use super::{Values, flag_of, parse_flags};
use crate::etcd::format_names;
use crate::failure::Failure;
use crate::formats::import::env::{Reader, name_and_rest};
use crate::formats::import::{self, FileFormat, Options, Problem, VariableMode};
use encoding_rs::UTF_8;
use std::path::Path;

/// A file of etcd has at least one of these settings.
const USUAL_SETTINGS: [&str; 5] = ["name", "data-dir", "listen-client-urls", "cert-file", "client-crl-file"];
/// The variables from which packages take further flags for etcd's command line.
const FLAG_VARIABLES: [&str; 3] = ["DAEMON_ARGS", "ETCD_OPTS", "ETCD_ARGS"];

/// One source of etcd's settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ConfigurationFile {
    Variables(Values),
    Yaml(Values),
}

impl ConfigurationFile {
    /// Reads the files that the operator has given.
    pub(crate) fn read_all(paths: &[impl AsRef<Path>]) -> Result<Vec<ConfigurationFile>, Failure> {
        let read = paths.iter().map(|path| ConfigurationFile::read(path.as_ref())).collect::<Result<Vec<_>, _>>()?;
        let (files, included): (Vec<ConfigurationFile>, Vec<Vec<String>>) = read.into_iter().unzip();
        let included = included.concat();
        // The copies may have other names, so they can only be counted.
        if files.iter().filter(|file| matches!(file, ConfigurationFile::Variables(_))).count() <= included.len()
            && !included.is_empty()
        {
            let cause = format!("the files of --etcd-config take further variables from {}", format_names(&included));
            let next = "give each of those files with another --etcd-config; for a file that does not exist, give one with only a comment";
            return Err(Failure::usage(cause).with_next(next));
        }
        Ok(files)
    }

    /// Also returns the paths of the files that this file includes.
    pub(super) fn read(path: &Path) -> Result<(ConfigurationFile, Vec<String>), Failure> {
        let bytes = pki::small_file::read(path).map_err(|cause| Failure::named_file(path, &cause))?;
        ConfigurationFile::parse(&bytes).map_err(|cause| {
            Failure::usage(format!("{} is not a configuration of etcd: {cause}", path.display()))
                .with_next("give the file with etcd's ETCD_ variables, or the YAML file of its --config-file, in UTF-8")
        })
    }

    fn parse(bytes: &[u8]) -> Result<(ConfigurationFile, Vec<String>), String> {
        let text = UTF_8.decode(bytes).0.replace("\r\n", "\n").replace('\r', "\n");
        let (variables, included) = parse_variables(&text)?;
        // Packages install a file in which every variable is commented out.
        let is_comment =
            text.contains('#') && text.lines().all(|line| line.trim().is_empty() || line.trim().starts_with('#'));
        if !variables.is_empty() || !included.is_empty() || is_comment {
            return Ok((ConfigurationFile::Variables(variables), included));
        }
        let values = parse_yaml(&text).map_err(|problem| {
            format!("it has neither a variable such as ETCD_NAME nor valid settings in YAML: {problem}")
        })?;
        match USUAL_SETTINGS.iter().any(|name| values.contains_key(*name)) {
            true => Ok((ConfigurationFile::Yaml(values), Vec::new())),
            false => Err("it has neither a variable such as ETCD_NAME nor a key such as listen-client-urls".to_owned()),
        }
    }
}

/// Skips the lines that do not concern etcd, because the file may be a whole unit or a script.
fn parse_variables(text: &str) -> Result<(Values, Vec<String>), String> {
    let mut values = Values::new();
    let mut included = Vec::new();
    let mut reader = Reader::new(text, Some(VariableMode::Keep));
    while let Some(line) = reader.peek() {
        let commands = line.split([';', '&']).map(str::trim).filter(|_| !line.starts_with(';'));
        included.extend(commands.filter_map(|it| it.strip_prefix(". ").or(it.strip_prefix("source "))).map(Into::into));
        let Some((name, _)) = name_and_rest(line) else {
            reader.skip(line.len());
            continue;
        };
        // A line of a unit or a script can assign several variables, as words of a command.
        let command = reader.continued_line();
        let (_, value) = command.split_once('=').expect("the line is an assignment");
        let words =
            shell_words::split(if name == "Environment" { value } else { command.trim_start_matches("export ") });
        let is_assignment = |word: &String| word.starts_with("ETCD_") && word.contains('=');
        if name == "Environment" || words.iter().flatten().skip(1).any(is_assignment) {
            let words = words.map_err(|_| format!("line {} has a quote that is not closed", reader.line))?;
            for (name, text) in words.iter().filter_map(|word| word.trim_end_matches(';').split_once('=')) {
                assign(&mut values, name, text);
            }
            reader.skip(command.len());
        } else if name == "EnvironmentFile" || name.starts_with("ETCD_") || FLAG_VARIABLES.contains(&name) {
            // Some values, such as the output of a command, are known only to a shell. The setting is present anyway.
            let text = reader.assignment().map(|(_, value)| value.text).or_else(|problem| {
                reader.skip(command.len());
                shell_words::split(value).map(|words| words.join(" ")).map_err(|_| problem.to_string())
            })?;
            assign(&mut values, name, text.trim_end_matches(';'));
            included.extend(Some(text).filter(|path| name == "EnvironmentFile" && !path.is_empty()));
        } else {
            reader.skip(line.len());
        }
    }
    Ok((values, included))
}

fn assign(values: &mut Values, variable: &str, text: &str) {
    if FLAG_VARIABLES.contains(&variable) {
        values.extend(parse_flags(&text.split_whitespace().map(str::to_owned).collect::<Vec<_>>()));
    } else if let Some(flag) = flag_of(variable) {
        values.insert(flag, text.to_owned());
    }
}

/// Joins the elements of a list with commas, as on the command line.
fn parse_yaml(text: &str) -> Result<Values, Problem> {
    let mut values = Values::new();
    let options = Options { format: Some(FileFormat::Yaml), flatten: true, ..Options::default() };
    import::read(text.as_bytes(), options, &mut |_, pair| {
        let key = String::from_utf8_lossy(&pair.key).to_ascii_lowercase();
        let value = String::from_utf8_lossy(&pair.value);
        let path: Vec<&str> = key.split('/').filter(|name| name.parse::<usize>().is_err()).collect();
        if let Some(flag) = flag_at(&path).filter(|_| !["", "~", "null"].contains(&&*value)) {
            values.entry(flag).and_modify(|all| all.extend([",", &value])).or_insert_with(|| value.into_owned());
        }
        true
    })?;
    Ok(values)
}

/// Returns the flag that corresponds to a key of the YAML file.
fn flag_at(path: &[&str]) -> Option<String> {
    let flag = match path {
        // etcd also fills the Go fields that have no documented key, which is the only way to name a list here.
        ["clienttlsinfo", "crlfile"] | ["client-transport-security", "crl-file"] => "client-crl-file",
        ["client-transport-security", "allowed-hostname" | "allowed-cn"] => "client-cert-allowed-hostname",
        ["client-transport-security", key] | [key] => key,
        _ => return None,
    };
    Some(flag.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const URLS: &str = "https://10.0.0.1:2379,http://127.0.0.1:2379";

    /// Returns the two settings, from each form in which people save the text.
    fn settings(text: &str) -> [Option<String>; 2] {
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let file = ConfigurationFile::parse(text.as_bytes()).unwrap();
        for saved in [windows.as_bytes(), &utf16, text.replace('\n', "\r").as_bytes(), text.trim_end().as_bytes()] {
            assert_eq!(ConfigurationFile::parse(saved).unwrap(), file, "{saved:?}");
        }
        let (ConfigurationFile::Variables(values) | ConfigurationFile::Yaml(values)) = file.0;
        ["listen-client-urls", "client-crl-file"].map(|flag| values.get(flag).cloned())
    }

    #[test]
    fn the_files_of_installers_give_the_same_settings() {
        for text in [
            format!("# etcd's settings\nETCD_LISTEN_CLIENT_URLS={URLS}\n\nETCD_CLIENT_CRL_FILE=/a.crl # revoked\n"),
            format!(
                "#!/bin/sh\nexport ETCD_LISTEN_CLIENT_URLS=\"{URLS}\"\n ETCD_CLIENT_CRL_FILE = '/a.crl'\nexec etcd\n"
            ),
            format!("[Service]\nEnvironment=\"ETCD_LISTEN_CLIENT_URLS={URLS}\" \\\n  ETCD_CLIENT_CRL_FILE=/a.crl\n"),
            format!("DAEMON_ARGS=\"--listen-client-urls {URLS} \\\n  --client-crl-file=/a.crl\"\n"),
            format!("ETCD_NAME=a \\\n  ETCD_LISTEN_CLIENT_URLS={URLS}\nexport TZ=UTC ETCD_CLIENT_CRL_FILE=/a.crl\n"),
            format!("ETCD_NAME=`hostname`\nexport ETCD_LISTEN_CLIENT_URLS={URLS};\nETCD_CLIENT_CRL_FILE=\"/\"a.crl\n"),
            format!("# a comment\nlisten-client-urls: {URLS}\nClientTLSInfo:\n  CRLFile: /a.crl\n"),
            format!("x: &a /a.crl\nlisten-client-urls: [{}]\nclient-crl-file: *a\n", URLS.replace(',', ", ")),
            format!(
                "{{\"peer\": {{\"a\": [1]}}, \"listen-client-urls\": \"{URLS}\", \"client-crl-file\": \"/a.crl\"}}\n"
            ),
        ] {
            assert_eq!(settings(&text), [Some(URLS.to_owned()), Some("/a.crl".to_owned())], "{text}");
        }
        assert_eq!(settings("ETCD_NAME=a\n#ETCD_CLIENT_CRL_FILE=/a.crl\n"), [None, None]);
        assert_eq!(settings("name: a\nclient-crl-file:\npeer-transport-security:\n  crl-file: b\n"), [None, None]);
    }

    #[test]
    fn every_included_file_must_be_given() {
        let folder = tempfile::tempdir().unwrap();
        let write = |(name, text): (&str, &str)| {
            std::fs::write(folder.path().join(name), text).map(|()| folder.path().join(name)).unwrap()
        };
        let unit = "[Service]\nEnvironmentFile=/etc/a\nEnvironmentFile=-/etc/b\n";
        let paths =
            [("unit", unit), ("a", "ETCD_NAME=a\n. /etc/c\n"), ("b", "# ETCD_NAME=b\n"), ("c", "ETCD_DATA_DIR=c")]
                .map(write);
        for count in 1..4 {
            assert!(
                ConfigurationFile::read_all(&paths[..count]).unwrap_err().cause.contains("/etc/a, -/etc/b"),
                "{count}"
            );
        }
        assert_eq!(ConfigurationFile::read_all(&paths).unwrap().len(), 4);
    }

    #[test]
    fn a_file_that_says_nothing_about_etcd_is_refused() {
        for (text, cause) in [
            ("", "neither a variable"),
            ("# ETCD_NAME=a\nPATH=/bin\n", "neither a variable"),
            ("scope: batman\netcd3:\n  name: a\n", "neither a variable"),
            ("ETCD_NAME=\"a\nETCD_DATA_DIR=b\n", "line 1: the value of `ETCD_NAME` has no closing"),
            ("name: [a\n", "line 2"),
            ("Environment=\"ETCD_NAME=a\n", "line 1 has a quote"),
            (&"[".repeat(100), "levels deep"),
        ] {
            let error = ConfigurationFile::parse(text.as_bytes()).unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }
}

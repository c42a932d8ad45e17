//! Reads the files of `--etcd-config`: the flags and variables of etcd's process, and its YAML configuration.
//!
//! Units, scripts and environment files are refused. Only the program that starts etcd knows what they mean, and none
//! of them shows that there is no other source.

use super::{Values, flag_of, parse_flags};
use crate::failure::{Code, Failure};
use crate::formats::import::{self, FileFormat, Options, Problem};
use encoding_rs::UTF_8;
use std::path::Path;

/// A YAML file of etcd has at least one of these settings.
const USUAL_SETTINGS: [&str; 5] = ["name", "data-dir", "listen-client-urls", "cert-file", "client-crl-file"];

/// Tells the operator how to produce an exact source.
pub(in crate::etcd::migrate::preflight) const SAVE_THE_PROCESS: &str = "on etcd's machine, run `sudo cat \
    /proc/$(pidof -s etcd)/{cmdline,environ} >etcd.process`, and give that file with --etcd-config, together with the file \
    of etcd's --config-file if it has one";

/// One source of etcd's settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ConfigurationFile {
    /// The program, its arguments and its variables, as words.
    Process(Vec<String>),
    Yaml(Values),
}

impl ConfigurationFile {
    /// Reads the files that the operator has given.
    pub(crate) fn read_all(paths: &[impl AsRef<Path>]) -> Result<Vec<ConfigurationFile>, Failure> {
        let files = paths.iter().map(|path| ConfigurationFile::read(path.as_ref())).collect::<Result<Vec<_>, _>>()?;
        let processes = files.iter().filter(|file| matches!(file, ConfigurationFile::Process(_))).count();
        if processes > 1 || files.len() - processes > 1 {
            let cause = "--etcd-config takes the files of one member: one with its process, and one in YAML";
            return Err(Failure::usage(cause).with_next("give only those of the first member in --from-etcd"));
        }
        Ok(files)
    }

    pub(super) fn read(path: &Path) -> Result<ConfigurationFile, Failure> {
        let bytes = pki::small_file::read(path).map_err(|cause| Failure::named_file(path, &cause))?;
        ConfigurationFile::parse(&bytes).map_err(|cause| {
            Failure::new(Code::Unsafe, format!("{} is not an exact source of etcd's settings: {cause}", path.display()))
                .with_next(SAVE_THE_PROCESS)
        })
    }

    pub(super) fn parse(bytes: &[u8]) -> Result<ConfigurationFile, String> {
        let text = UTF_8.decode(bytes).0;
        if text.contains('\0') {
            return parse_process(&text);
        }
        let text = text.replace("\r\n", "\n").replace('\r', "\n");
        let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
        if lines.first().is_some_and(|program| program.rsplit('/').next() == Some("etcd") && !program.contains(' ')) {
            return parse_list(&lines);
        }
        let neither = "it is neither a copy of etcd's process, nor a plain list that begins with the line `etcd`, nor \
                       etcd's configuration in YAML";
        let values = parse_yaml(&text).map_err(|problem| format!("{neither} ({problem})"))?;
        let is_of_etcd = USUAL_SETTINGS.iter().any(|name| values.contains_key(*name));
        is_of_etcd.then_some(ConfigurationFile::Yaml(values)).ok_or_else(|| neither.to_owned())
    }
}

/// Returns the settings of a process. A flag takes precedence over its variable.
pub(super) fn values_of(words: &[String]) -> Values {
    let variable =
        |word: &String| word.split_once('=').and_then(|(name, value)| Some((flag_of(name)?, value.to_owned())));
    words.iter().filter_map(variable).chain(parse_flags(words)).collect()
}

/// Reads `/proc/PID/cmdline`, followed by `/proc/PID/environ`.
fn parse_process(text: &str) -> Result<ConfigurationFile, String> {
    let words: Vec<String> = text.split_terminator('\0').map(str::to_owned).collect();
    let is_variable = |word: &String| word.starts_with("PATH=") || word.starts_with("ETCD_");
    if !text.ends_with('\0') || words[0].contains('=') || !words.iter().any(is_variable) {
        return Err("it must have the whole command line of the process, and then its variables".to_owned());
    }
    Ok(ConfigurationFile::Process(words))
}

/// Reads the same words from lines. Whatever only a shell could interpret is refused.
fn parse_list(lines: &[&str]) -> Result<ConfigurationFile, String> {
    for pair in lines.windows(2) {
        let (before, line) = (pair[0], pair[1]);
        let is_value = before.starts_with('-') && !before.contains('=');
        let name = line.split_once('=').map_or(line, |(name, _)| name);
        let is_setting = line.starts_with('-') || (line.starts_with("ETCD_") && name != line);
        if !(is_setting || is_value) || line.contains(|it: char| it.is_whitespace() || "\"'`$\\;&|#".contains(it)) {
            return Err(format!("the line with `{}` is not one plain flag or ETCD_ variable", name.escape_debug()));
        }
    }
    if !lines.iter().any(|line| line.starts_with("ETCD_")) {
        return Err("it has no variable, so it may be only the command line; if etcd has none, add the line `ETCD_=`"
            .to_owned());
    }
    Ok(ConfigurationFile::Process(lines.iter().map(|line| (*line).to_owned()).collect()))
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
        ["clienttlsinfo", "allowedhostname" | "allowedhostnames" | "allowedcn" | "allowedcns"]
        | ["client-transport-security", "allowed-hostname" | "allowed-cn"] => "client-cert-allowed-hostname",
        ["client-transport-security", key] | [key] => key,
        _ => return None,
    };
    Some(flag.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const URLS: &str = "https://10.0.0.1:2379,http://127.0.0.1:2379";

    fn settings(file: ConfigurationFile) -> [Option<String>; 2] {
        let values = match file {
            ConfigurationFile::Process(words) => values_of(&words),
            ConfigurationFile::Yaml(values) => values,
        };
        ["listen-client-urls", "client-crl-file"].map(|flag| values.get(flag).cloned())
    }

    /// Returns the two settings, from each form in which people save the text.
    fn settings_in(text: &str) -> [Option<String>; 2] {
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let file = ConfigurationFile::parse(text.as_bytes()).unwrap();
        for saved in [windows.as_bytes(), &utf16, text.replace('\n', "\r").as_bytes(), text.trim_end().as_bytes()] {
            assert_eq!(ConfigurationFile::parse(saved).unwrap(), file, "{saved:?}");
        }
        settings(file)
    }

    #[test]
    fn the_exact_sources_give_the_same_settings() {
        let expected = [Some(URLS.to_owned()), Some("/a.crl".to_owned())];
        let process = format!("/bin/etcd\0--listen-client-urls\0{URLS}\0--debug\0ETCD_CLIENT_CRL_FILE=/a.crl\0A=b c\0");
        assert_eq!(settings(ConfigurationFile::parse(process.as_bytes()).unwrap()), expected);
        for text in [
            format!("etcd\nETCD_LISTEN_CLIENT_URLS={URLS}\n\nETCD_CLIENT_CRL_FILE=/a.crl\n"),
            format!("/usr/bin/etcd\n--listen-client-urls\n{URLS}\n--client-crl-file=/a.crl\nETCD_=\n"),
            format!("# a comment\nlisten-client-urls: {URLS}\nClientTLSInfo:\n  CRLFile: /a.crl\n"),
            format!("x: &a /a.crl\nlisten-client-urls: [{}]\nclient-crl-file: *a\n", URLS.replace(',', ", ")),
            format!(
                "{{\"peer\": {{\"a\": [1]}}, \"listen-client-urls\": \"{URLS}\", \"client-crl-file\": \"/a.crl\"}}\n"
            ),
        ] {
            assert_eq!(settings_in(&text), expected, "{text}");
        }
        assert_eq!(settings_in("name: a\nclient-crl-file:\npeer-transport-security:\n  crl-file: b\n"), [None, None]);
    }

    #[test]
    fn every_other_file_is_refused() {
        for (text, cause) in [
            ("", "neither"),
            ("# ETCD_NAME=a\n", "neither"),
            ("ETCD_NAME=a\nETCD_DATA_DIR=b\n", "neither"),
            ("#!/bin/sh\n[ -f a ] && export ETCD_CLIENT_CRL_FILE=a\nexec etcd\n", "neither"),
            ("[Service]\nExecStart=/usr/bin/etcd --client-crl-file a\n", "neither"),
            ("services:\n  etcd:\n    command: etcd --client-crl-file a\n", "neither"),
            ("etcd\n--name a --client-crl-file a\n", "not one plain flag"),
            ("etcd\nETCD_CLIENT_CRL_FILE=$LIST\n", "not one plain flag"),
            ("etcd\nDAEMON_ARGS=--client-crl-file=a\n", "not one plain flag"),
            ("etcd\n--name=a\n", "only the command line"),
            ("etcd\0--name=a\0", "its variables"),
            ("PATH=/bin\0ETCD_NAME=a\0", "whole command line"),
            ("etcd\0PATH=/bin\0ETCD_CLIENT_C", "whole command line"),
            ("name: [a\n", "line 2"),
            (&"[".repeat(100), "levels deep"),
        ] {
            let error = ConfigurationFile::parse(text.as_bytes()).unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }
}

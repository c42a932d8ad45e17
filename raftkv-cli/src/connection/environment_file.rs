//! Reads the `env` file that `raftkv init` and `raftkv demo` write, without running a shell.
//!
//! The file is meant to be sourced, but executing it only to learn four paths would require too
//! much trust. Therefore only the lines that set a raftkv variable are read, with or without
//! `export`, and with shell quoting. `$RAFTKV_ADMIN` expands to the file's directory, as it does
//! when bash sources the file. Any other variable in a value is rejected. Relative paths are
//! resolved against the file's directory.

use crate::failure::Failure;
use crate::formats::import::Problem;
use crate::formats::import::env::{Reader, name_and_rest};
use crate::quoting::quoted;
use std::path::{Path, PathBuf};

/// The settings in the file.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct EnvironmentFile {
    /// `RAFTKV_ENDPOINTS`
    pub(crate) endpoints: Vec<String>,
    /// `RAFTKV_CA`
    pub(crate) ca: Option<PathBuf>,
    /// `RAFTKV_CERT`
    pub(crate) cert: Option<PathBuf>,
    /// `RAFTKV_KEY`
    pub(crate) key: Option<PathBuf>,
    /// `RAFTKV_HTTP`
    pub(crate) http: Vec<String>,
}

/// Reads `DIR/env`, `DIR/admin/env`, or the file itself.
pub(crate) fn read(given: &Path) -> Result<EnvironmentFile, Failure> {
    let candidates = [given.to_owned(), given.join("env"), given.join("admin/env")];
    let path = candidates.iter().find(|path| path.is_file()).ok_or_else(|| {
        Failure::usage(format!("{} contains neither env nor admin/env", quoted(given.as_os_str())))
            .with_next("--from DIR, with the directory that `raftkv demo --dir DIR` or `raftkv init --dir DIR` wrote")
    })?;
    let text = pki::small_file::read_to_string(path).map_err(|cause| Failure::named_file(path, &cause))?;
    // The path must be absolute, as it is when bash sources the file, because expanded paths are
    // joined to the directory a second time.
    let path = &std::path::absolute(path).map_err(|cause| Failure::io(&path.display().to_string(), &cause))?;
    let folder = path.parent().expect("the path of a file has a parent");
    parse(&text, folder).map_err(|problem| {
        Failure::usage(format!("{}: {problem}", path.display()))
            .with_next("source the file in a shell, then: raftkv-cli context add NAME")
    })
}

fn parse(text: &str, folder: &Path) -> Result<EnvironmentFile, Problem> {
    let mut found = EnvironmentFile::default();
    let mut reader = Reader::new(text, None);
    if let Some(folder) = folder.to_str() {
        reader.variables.define("RAFTKV_ADMIN", folder);
    }
    while let Some(line) = reader.peek() {
        let mut value = || reader.assignment().map(|(_, value)| value.text);
        match name_and_rest(line) {
            Some(("RAFTKV_ENDPOINTS", _)) => found.endpoints = addresses(&value()?),
            Some(("RAFTKV_CA", _)) => found.ca = Some(folder.join(value()?)),
            Some(("RAFTKV_CERT", _)) => found.cert = Some(folder.join(value()?)),
            Some(("RAFTKV_KEY", _)) => found.key = Some(folder.join(value()?)),
            Some(("RAFTKV_HTTP", _)) => found.http = addresses(&value()?),
            _ => reader.skip(line.len()),
        }
    }
    Ok(found)
}

/// Splits a comma-separated list of addresses.
pub(crate) fn addresses(list: &str) -> Vec<String> {
    list.split(',').map(str::trim).filter(|one| !one.is_empty()).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn both_kinds_of_files_are_understood() {
        let demo = "export RAFTKV_ENDPOINTS='127.0.0.1:1,127.0.0.1:2'\nexport RAFTKV_CA='/it'\\''s $here/ca.crt'\n\
                    export RAFTKV_HTTP='127.0.0.1:3'\n";
        let found = parse(demo, Path::new("/d")).unwrap();
        assert_eq!(found.endpoints, ["127.0.0.1:1", "127.0.0.1:2"]);
        assert_eq!((found.ca.unwrap(), found.http), ("/it's $here/ca.crt".into(), vec!["127.0.0.1:3".to_owned()]));
        let init = "RAFTKV_ADMIN=\"$(cd \"$(dirname x)\" && pwd)\"\nif true; then\n    export RAFTKV_ENDPOINTS=\"n1:1\"\n    \
                    export RAFTKV_KEY=\"$RAFTKV_ADMIN/client.key\"\nfi\n";
        let found = parse(init, Path::new("/d")).unwrap();
        assert_eq!((found.endpoints, found.key), (vec!["n1:1".to_owned()], Some("/d/client.key".into())));
    }

    #[test]
    fn a_folder_may_be_named_from_where_one_stands() {
        let here = std::env::current_dir().unwrap();
        let folder = tempfile::tempdir_in(&here).unwrap();
        fs::write(folder.path().join("env"), "RAFTKV_CA=\"$RAFTKV_ADMIN/ca.crt\"\nRAFTKV_KEY=client.key\n").unwrap();
        let found = read(Path::new(folder.path().file_name().unwrap())).unwrap();
        assert_eq!(
            (found.ca.unwrap(), found.key.unwrap()),
            (folder.path().join("ca.crt"), folder.path().join("client.key"))
        );
    }

    #[test]
    fn what_only_a_shell_could_tell_is_refused() {
        for bad in ["RAFTKV_CA=$HOME/ca.crt", "RAFTKV_CA=\"$(pwd)/ca\"", "RAFTKV_KEY='open", "RAFTKV_CERT=`pwd`"] {
            let problem = parse(bad, Path::new("/d")).unwrap_err();
            assert!(problem.to_string().contains("the value of `RAFTKV_"), "{bad}: {problem}");
        }
    }

    #[test]
    fn a_folder_without_the_file_is_a_usage_error() {
        let folder = tempfile::tempdir().unwrap();
        let failure = read(folder.path()).unwrap_err();
        assert!(failure.to_string().contains("raftkv demo"), "{failure}");
    }
}

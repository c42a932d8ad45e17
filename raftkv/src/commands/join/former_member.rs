//! Lets the machine of a removed member join again in the same directory.
//!
//! After `member remove` or `raftkv recover`, the operator deletes the node's data, but its
//! configuration and certificates remain. They are moved into a subdirectory, and never deleted.

use super::JOINING;
use crate::commands::{node, runtime};
use anyhow::{Context, bail, ensure};
use client::admin::invitation::Invitation;
use raftkv::Configuration;
use raftkv::config::FILE_NAME;
use replica::disk::marker::FIRST_START;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use storage::identity::{DataDirectory, DirectoryError};

/// The files of a node, other than its configuration.
const CREDENTIALS: [&str; 7] = ["ca.crt", "node.crt", "node.key", "api.crt", "api.key", "issuer.crt", "issuer.key"];
const ELSEWHERE: &str = "move these files elsewhere, or choose another --dir";

/// The files of a node that is not a member, and has no data.
pub(super) struct FormerMember {
    dir: PathBuf,
    /// Where the files are moved.
    pub(super) aside: PathBuf,
}

impl FormerMember {
    /// Examines a directory that is not empty, and fails if a new node cannot use it. `data_dir`
    /// overrides the data directory of the configuration.
    pub(super) fn find(dir: &Path, data_dir: Option<&Path>, invitation: &Invitation) -> anyhow::Result<FormerMember> {
        let shown = dir.display();
        let Ok(config) = Configuration::load(&dir.join(FILE_NAME)) else {
            bail!("{shown} exists and is not empty; choose another --dir (nothing was overwritten)");
        };
        let own = config.own_member();
        let occupied = format!("{shown} is not empty: it has the files of {}", own.name);
        if config.cluster.id != invitation.cluster {
            bail!("{occupied} of the cluster {}; {ELSEWHERE}", config.cluster.id);
        }
        let former = FormerMember { dir: dir.to_owned(), aside: dir.join(format!("former-node-{}", config.node.id)) };
        // An interrupted attempt has already asked the cluster, and may have moved the certificate.
        if !(dir.join(JOINING).exists() && former.aside.exists()) {
            let unknown = || format!("{occupied}, and the cluster cannot confirm its removal; {ELSEWHERE}");
            if is_member(&config, invitation).with_context(unknown)? {
                bail!("{occupied}, which is a member; start that node, remove the member, or choose another --dir");
            }
        }
        check_no_data(data_dir.unwrap_or(&config.node.data_dir)).context(occupied)?;
        Ok(former)
    }

    /// Moves the files. The configuration is last, so an interrupted attempt is found again.
    pub(super) fn move_aside(&self) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.aside)?;
        for names in [&CREDENTIALS[..], &[FILE_NAME]] {
            for name in names {
                match fs::rename(self.dir.join(name), self.aside.join(name)) {
                    Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                    Ok(()) | Err(_) => {}
                }
            }
            File::open(&self.aside)?.sync_all()?;
            File::open(&self.dir)?.sync_all()?;
        }
        Ok(())
    }
}

/// Fails if a new node could not start with this data directory.
pub(super) fn check_no_data(data_dir: &Path) -> anyhow::Result<()> {
    match DataDirectory::identity_of(data_dir) {
        Err(DirectoryError::NotCreated { .. }) if !data_dir.join(FIRST_START).exists() => Ok(()),
        Err(error @ DirectoryError::Io { .. }) => Err(error.into()),
        Ok(_) | Err(_) => bail!(
            "{} has the data of another node; if that node is no longer a member, stop it, empty that directory, and \
             run this again",
            data_dir.display()
        ),
    }
}

/// Asks the members with the old node's certificate, which still allows status requests.
fn is_member(config: &Configuration, invitation: &Invitation) -> anyhow::Result<bool> {
    runtime()?.block_on(async {
        let client = node::client(config, invitation.endpoints.clone()).map_err(|failure| failure.error)?;
        let lines = client.cluster_status().await?;
        ensure!(
            lines.iter().any(|line| line.status.is_ok()),
            "no member responds at {}",
            invitation.endpoints.join(", ")
        );
        Ok(lines.iter().filter_map(|line| line.member.as_ref()).any(|member| member.id == config.node.id))
    })
}

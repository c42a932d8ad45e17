//! `raftkv restore --ca-dir`: keeps the CA and the name of the old cluster
//! (`docs/decisions/0025-restore-with-the-old-ca.md`).
//!
//! The certificates of the old members stay valid, so only their IDs keep them out. All new members
//! therefore get IDs that are higher than any ID that the old cluster can have assigned.

use crate::commands::{Failure, runtime};
use anyhow::{Context, anyhow};
use futures_util::future::join_all;
use pki::atomic_file::replace;
use pki::authority_directory::AuthorityDirectory;
use pki::{Holder, LEAF_VALIDITY, NewDirectory, Validity};
use protocol::formats::{date, unix_seconds};
use raft::{Membership, NodeId};
use raftkv::config::{Configuration, FILE_NAME};
use raftkv::provision::{Founding, NodeSpec};
use replica::cluster::directory::MemberDirectory;
use replica::errors::exit::{TLS, UNSAFE, USAGE};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::Path;
use std::time::{Duration, SystemTime};
use storage::state::AuditSettings;
use transport::{ClientConnection, CredentialPaths, Credentials};

/// How long an old member may take to respond. Every restore after the loss of a machine waits
/// this long.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// The CA of the cluster that a backup was taken from.
pub(super) struct OldCa {
    authorities: AuthorityDirectory,
    /// The time of the restore, in seconds since 1970.
    epoch: u64,
}

impl OldCa {
    /// Reads the directory, and checks that its CA can sign for `cluster`.
    pub(super) fn load(path: &Path, cluster: &str) -> Result<OldCa, Failure> {
        let refused = |status, cause: String| Failure::new(status, anyhow!("--ca-dir: {cause}"));
        let authorities = AuthorityDirectory::load(path).map_err(|cause| {
            refused(USAGE, format!("{cause}; pass the directory that holds the old cluster's ca.crt and ca.key"))
        })?;
        let (authority, path, now) = (authorities.current(), path.display(), SystemTime::now());
        let advice = "pass the old cluster's CA, or omit --ca-dir to create a new CA";
        if authority.cluster().as_str() != cluster {
            let owner = authority.cluster();
            let cause = format!("{path} belongs to cluster {owner}, but the backup is from cluster {cluster}");
            return Err(refused(USAGE, format!("{cause}; {advice}")));
        }
        if authority.certificate().holder() == Some(Holder::Issuer) {
            return Err(refused(USAGE, format!("{path} holds the issuer of a node instead of the CA; {advice}")));
        }
        let Validity { from, until } = authority.certificate().validity();
        if !(from..until).contains(&now) {
            let [from, until, now] = [from, until, now].map(|time| date(unix_seconds(time)));
            let cause = format!("the CA is valid from {from} to {until}, but this machine's clock says {now}");
            return Err(refused(TLS, format!("{cause}; set the clock, or omit --ca-dir to create a new CA")));
        }
        Ok(OldCa { authorities, epoch: unix_seconds(now) })
    }

    /// Returns the ID of the first new member.
    pub(super) fn first_id(&self) -> NodeId {
        MemberDirectory::first_id_of_epoch(self.epoch)
    }

    /// Writes the same files as [`Founding::begin`], with certificates from this CA.
    pub(super) fn begin(&self, founding: &Founding, out: &Path, nodes: &[NodeSpec]) -> anyhow::Result<NewDirectory> {
        let directory = founding.begin(out, nodes, Some((self.authorities.current(), self.first_id())))?;
        let adapted = self.adapt(&directory.unfinished(), nodes, founding.lifetime);
        adapted.with_context(|| format!("cannot write the certificates in {}", out.display()))?;
        Ok(directory)
    }

    /// Handles what a new CA does not have: predecessors, an unfinished rotation, and a constraint
    /// that forbids issuers.
    fn adapt(&self, staging: &Path, nodes: &[NodeSpec], lifetime: Duration) -> anyhow::Result<()> {
        for file in fs::read_dir(self.authorities.path())? {
            let file = file?;
            if ["next.", "retired-"].iter().any(|prefix| file.file_name().to_string_lossy().starts_with(prefix)) {
                replace(&staging.join("ca").join(file.file_name()), &pki::small_file::read_to_string(file.path())?)?;
            }
        }
        let reissue = |folder: &Path, name: &str, holder: Holder, lifetime| {
            let issued = self.authorities.signer_for(&holder).issue(&holder, Validity::lasting(lifetime))?;
            replace(&folder.join(format!("{name}.crt")), &issued.certificate_pem)?;
            replace(&folder.join(format!("{name}.key")), &issued.key_pem)?;
            anyhow::Ok(replace(&folder.join("ca.crt"), &self.authorities.trusted_pem())?)
        };
        let is_rotating = self.authorities.next().is_some();
        if is_rotating {
            reissue(&staging.join("admin"), "client", Holder::Client("admin".to_owned()), LEAF_VALIDITY)?;
        }
        for folder in nodes.iter().map(|node| staging.join(&node.name)) {
            if is_rotating {
                reissue(&folder, "issuer", Holder::Issuer, lifetime)?;
            } else if !self.authorities.current().certificate().allows_issuers() {
                ["issuer.crt", "issuer.key"].iter().try_for_each(|name| fs::remove_file(folder.join(name)))?;
                File::open(&folder)?.sync_all()?;
            }
        }
        Ok(())
    }

    /// Returns the membership of the nodes whose files are in `staging`, or fails if they cannot
    /// safely take the place of the `old` members. `configured` has the client addresses in the
    /// configuration of the node that took the backup.
    pub(super) fn succeed(
        &self,
        old: &Membership,
        configured: &[String],
        staging: &Path,
        nodes: &[NodeSpec],
    ) -> Result<Membership, Failure> {
        let new = MemberDirectory::founding(&Configuration::load(&staging.join(&nodes[0].name).join(FILE_NAME))?);
        let former = MemberDirectory::of(old, &MemberDirectory::default());
        let replicated = former.members.iter().chain(&new.members).map(|member| &member.client_address);
        refuse_running_nodes(&staging.join("admin"), replicated.chain(configured).collect())?;
        if old.members().chain([NodeId(former.id_max)]).any(|id| id >= self.first_id()) {
            let cause = anyhow!(
                "the member IDs in the backup come from a restore at a time later than {}, which this machine's \
                 clock shows; set the clock, or omit --ca-dir to create a new CA",
                date(self.epoch)
            );
            return Err(Failure::new(UNSAFE, cause));
        }
        // The new members have no signing keys yet. Enabling auditing registers them.
        let audit = AuditSettings::of(old).map(|audit| AuditSettings { interval_ms: None, keys: Vec::new(), ..audit });
        let members = Membership::new(new.members.iter().map(|member| NodeId(member.id)));
        Ok(members.with_context(AuditSettings::context(&new.to_context(), audit)))
    }
}

/// Fails if a node that the certificate in `admin` can connect to responds at any of the addresses.
fn refuse_running_nodes(admin: &Path, addresses: BTreeSet<&String>) -> Result<(), Failure> {
    let [authority, certificate, key] = ["ca.crt", "client.crt", "client.key"].map(|name| admin.join(name));
    let credentials = Credentials::load(&CredentialPaths { authority, certificate, key })?;
    let probes = addresses.into_iter().map(async |address| {
        let (_, hello) = ClientConnection::connect(address, &credentials, PROBE_TIMEOUT).await.ok()?;
        Some(format!("{} at {address}", hello.name))
    });
    let running: Vec<String> = runtime()?.block_on(join_all(probes)).into_iter().flatten().collect();
    if running.is_empty() {
        return Ok(());
    }
    let cause = anyhow!(
        "the old cluster is still running ({}), and clients could not tell the two clusters apart; nothing was \
         restored; stop those nodes and retry, use `raftkv recover` to keep their data, or omit --ca-dir to create \
         a separate cluster",
        running.join(", ")
    );
    Err(Failure::new(UNSAFE, cause))
}

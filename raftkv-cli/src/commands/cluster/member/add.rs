//! `member add`: adds a member, and writes the directory for its node.
//!
//! The member is first added as a learner, which is safe, and then its directory is written. If
//! writing fails, running the same command again resumes the operation: a learner with the same
//! name and addresses is not added twice.

use super::change::{Names, apply, names, show};
use super::invite::print_join_command;
use crate::connection::connect;
use crate::connection::globals::Globals;
use crate::failure::{Code, Failure};
use crate::options::{self};
use crate::output::print_stderr;
use crate::quoting::quoted;
use clap::Args;
use client::{CertificateAuthority, Client, Member, MemberChange, MemberEdit, NewMember, check_absent};
use pki::invitation::InvitedMember;
use protocol::formats::{date, unix_seconds};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// The maximum clock difference between this machine and the cluster. A new node waits until its
/// certificate is valid, and should not have to wait longer than this.
const CLOCK_SKEW_SECONDS_MAX: u64 = 86_400;

/// Add a member
///
/// The new member receives the log, but does not vote until it is promoted. If you give the
/// cluster's CA (--ca-dir), this command writes a directory with the node's configuration,
/// certificate and key, ready to copy to the new machine.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  raftkv-cli member add n4 --token
  raftkv-cli member add n4 --peer 10.0.0.4:7421 --client 10.0.0.4:7420 \\
      --ca-dir out/ca --out n4
  raftkv-cli member add n4 --peer 10.0.0.4:7421 --client 10.0.0.4:7420 --dry-run")]
pub(crate) struct AddArguments {
    /// The new member's name
    pub(crate) name: String,
    /// The address at which other nodes reach the new member
    #[arg(long, value_name = "HOST:PORT", required_unless_present = "token", requires = "client")]
    pub(crate) peer: Option<String>,
    /// The address at which clients reach the new member
    #[arg(long, value_name = "HOST:PORT", required_unless_present = "token", requires = "peer")]
    pub(crate) client: Option<String>,

    /// Print a command with a single-use token to run on the new machine. The node then adds
    /// itself, and is promoted when it has caught up. Requires neither addresses nor the CA's key
    #[arg(long, conflicts_with_all = ["ca_dir", "out", "dry_run"])]
    pub(crate) token: bool,

    /// How long the token is valid
    #[arg(long, default_value = "1h", value_parser = options::ttl, conflicts_with_all = ["ca_dir", "out", "dry_run"])]
    pub(crate) ttl: Duration,

    /// With --token, keep the node a learner instead of promoting it
    #[arg(long)]
    pub(crate) learner: bool,
    /// The directory with ca.crt and ca.key, which `raftkv init` wrote
    #[arg(long, value_name = "DIR", required_unless_present_any = ["dry_run", "token"])]
    pub(crate) ca_dir: Option<PathBuf>,
    /// The directory for the new node, which must be new or empty [default: the name]
    #[arg(long, value_name = "DIR")]
    pub(crate) out: Option<PathBuf>,
    /// Show the quorum before and after the change, without making it
    #[arg(long)]
    pub(crate) dry_run: bool,
}

pub(crate) async fn run(arguments: AddArguments, globals: &Globals) -> Result<(), Failure> {
    let client = connect::client(globals)?;
    super::check_restrictions(&client).await?;
    let addresses = arguments.client.zip(arguments.peer);
    if arguments.token {
        let member = InvitedMember { addresses, promote: !arguments.learner, id: None };
        return print_join_command(&client, &arguments.name, member, arguments.ttl, globals).await;
    }
    let (client_address, peer_address) = addresses.expect("clap requires both addresses unless --token is given");
    let new = NewMember { name: arguments.name.clone(), peer_address, client_address };
    let Some(ca_dir) = arguments.ca_dir.as_ref().filter(|_| !arguments.dry_run) else {
        check_directories(arguments.ca_dir.as_deref(), arguments.out.as_deref())?;
        return add(&client, new, true, globals).await.map(|_| ());
    };
    let out = arguments.out.clone().unwrap_or_else(|| PathBuf::from(&arguments.name));
    let id = add_with_directory(&client, new, ca_dir, &out, globals).await?;
    let out = quoted(out.as_os_str());
    print_stderr(&format!(
        "{name} is member {id}; it does not vote yet. Next:\n  copy {out} to its machine, and run there:  raftkv start --dir {out}\n  \
         then here:  raftkv-cli member promote {name}",
        name = arguments.name,
    ));
    Ok(())
}

/// Checks the directories that are given for a dry run, which fails where the real run would.
pub(super) fn check_directories(ca_dir: Option<&Path>, out: Option<&Path>) -> Result<(), Failure> {
    out.map(check_absent).transpose()?;
    ca_dir.map(CertificateAuthority::load).transpose()?;
    Ok(())
}

/// Adds the member and writes its directory. Returns the member's ID.
pub(super) async fn add_with_directory(
    client: &Client,
    new: NewMember,
    ca_dir: &Path,
    out: &Path,
    globals: &Globals,
) -> Result<u64, Failure> {
    // Run all local checks before the cluster is changed.
    check_absent(out)?;
    let authority = CertificateAuthority::load(ca_dir)?;
    check_disk_space(out)?;
    let now = unix_seconds(SystemTime::now());
    if let Some(node) =
        super::certificates(client).await?.filter(|node| node.now.abs_diff(now) > CLOCK_SKEW_SECONDS_MAX)
    {
        let cause = format!("this machine's clock says {}, but the cluster's clock says {}", date(now), date(node.now));
        return Err(Failure::new(Code::Unsafe, cause).with_next("set the clock: the new certificates depend on it"));
    }
    let id = match previously_added_learner(client, &new).await? {
        Some(id) => id,
        None => {
            let change = add(client, new.clone(), false, globals).await?;
            *change.added.first().ok_or_else(|| Failure::other("the node did not report the ID of the new member"))?
        }
    };
    // The member has been added even if the next query fails. A retry then resumes from here.
    let config = client.https_node_config(id).await.map_err(|error| {
        let failure = Failure::from(error);
        failure
            .with_next("the same command again: it resumes where it stopped; raftkv-cli member list shows the member")
    })?;
    let host = new.client_address.rsplit_once(':').map_or(&*new.client_address, |(host, _port)| host);
    authority.write_https_node_directory(out, id, &config, host)?;
    Ok(id)
}

/// Checks that there is disk space for a node's directory by writing an unnamed temporary file of
/// that size.
fn check_disk_space(out: &Path) -> Result<(), Failure> {
    const DIRECTORY_BYTES: usize = 64 << 10;
    let folder = out.ancestors().find(|folder| folder.is_dir()).unwrap_or(Path::new("."));
    tempfile::tempfile_in(folder).and_then(|mut file| file.write_all(&[0; DIRECTORY_BYTES])).map_err(|cause| {
        Failure::other(format!("cannot write {}, so no member was added: {cause}", out.display()))
            .with_next("--out DIR, on a file system with free space")
    })
}

/// Adds the member, or shows the effect of adding it in a dry run.
async fn add(client: &Client, new: NewMember, dry_run: bool, globals: &Globals) -> Result<MemberChange, Failure> {
    let mut names: Names = names(client).await;
    let name = new.name.clone();
    let change = apply(client, vec![MemberEdit::Add(new)], &names, dry_run, globals).await?;
    // A dry run does not return the ID of the new member, so look for the learner that was not
    // known before.
    let new: Vec<u64> = if change.added.is_empty() {
        change.after.learners.iter().copied().filter(|id| !names.contains_key(id)).collect()
    } else {
        change.added.clone()
    };
    names.extend(new.into_iter().map(|id| (id, name.clone())));
    show(&change, &names, globals)?;
    Ok(change)
}

/// Returns the ID of the learner that an earlier attempt added, if any.
async fn previously_added_learner(client: &Client, new: &NewMember) -> Result<Option<u64>, Failure> {
    let members = client.member_list().await?;
    Ok(members.into_iter().find(|member| is_left_by_an_earlier_attempt(member, new)).map(|member| member.id))
}

/// Returns whether an earlier attempt of this command has added the member.
///
/// Writing a second directory for the member is harmless, even if the node has already run with the
/// first directory: a node that starts with an empty directory is treated as if it had lost its
/// disk.
fn is_left_by_an_earlier_attempt(member: &Member, new: &NewMember) -> bool {
    member.kind == "learner"
        && member.name == new.name
        && member.peer_address == new.peer_address
        && member.client_address == new.client_address
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_add_goes_on_with_its_learner() {
        let new = NewMember { name: "n4".into(), peer_address: "h:2".into(), client_address: "h:1".into() };
        let member = |kind: &str, under_repair| Member {
            id: 4,
            name: new.name.clone(),
            peer_address: new.peer_address.clone(),
            client_address: new.client_address.clone(),
            kind: kind.into(),
            under_repair,
        };
        assert!(is_left_by_an_earlier_attempt(&member("learner", false), &new));
        assert!(is_left_by_an_earlier_attempt(&member("learner", true), &new));
        assert!(!is_left_by_an_earlier_attempt(&member("voter", false), &new));
        let elsewhere = NewMember { peer_address: "i:2".into(), ..new.clone() };
        assert!(!is_left_by_an_earlier_attempt(&member("learner", false), &elsewhere));
    }
}

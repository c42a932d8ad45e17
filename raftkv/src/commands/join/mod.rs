//! `raftkv join`: adds this machine to a running cluster with a token.
//!
//! The node's private keys are written to disk before the token is used, and the configuration is
//! written last. Repeating the command therefore resumes an interrupted attempt.

mod addresses;
mod former_member;

use super::node::NodeArguments;
use super::{Failure, runtime, start, tell};
use addresses::MemberAddresses;
use anyhow::{Context, anyhow};
use client::admin::invitation::Invitation;
use former_member::{FormerMember, check_no_data};
use pki::{NewDirectory, NewFolder, PrivateKey};
use protocol::proto::admin::{EnrolReply, EnrolRequest};
use raftkv::config::{FILE_NAME, api_name};
use raftkv::provision::{NodeSpec, api_section};
use replica::errors::exit::USAGE;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Marks a directory whose files belong to an unfinished join.
const JOINING: &str = "JOINING";
const KEYS: [&str; 2] = ["node.key", "api.key"];
/// The configuration directory of the Debian package. Its node is started by systemd.
const PACKAGED: &str = "/etc/raftkv";
const PACKAGED_DATA: &str = "/var/lib/raftkv";
const LIST_TIMEOUT: Duration = Duration::from_secs(3);
const TIMEOUT: Duration = Duration::from_secs(20);

#[derive(clap::Args)]
#[command(after_help = "`raftkv-cli member add NAME --token` prints the whole command.

Example:
  raftkv join --dir n4 TOKEN
  raftkv join --dir /etc/raftkv TOKEN && systemctl enable --now raftkv")]
pub(crate) struct Arguments {
    /// The token, or - to read it from standard input
    token: String,
    /// The directory for the node's files; must be new or empty, or belong to a former member whose
    /// data was deleted
    #[arg(long)]
    dir: PathBuf,
    /// This node's advertised address, unless `member add` has set it. Clients use PORT, and peers
    /// use PORT+1 [default: the address from which this machine reaches the cluster, and port 7420]
    #[arg(long, value_name = "HOST[:PORT]", value_parser = |text: &str| format!("node={text}").parse::<NodeSpec>())]
    address: Option<NodeSpec>,
    /// A further host name or address for the HTTPS certificate, such as that of a load balancer; may be
    /// repeated
    #[arg(long = "api-name", value_name = "HOST", value_delimiter = ',', value_parser = api_name)]
    api_names: Vec<String>,
    /// Write the files without starting the node. This is implied for /etc/raftkv
    #[arg(long)]
    no_start: bool,
}

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let (dir, usage) = (&arguments.dir, |cause| Failure::new(USAGE, cause));
    let token = match arguments.token.as_str() {
        "-" => pki::small_file::read_text(std::io::stdin())
            .map_err(|cause| usage(anyhow!("cannot read the token from standard input: {cause}")))?,
        token => token.to_owned(),
    };
    let invitation: Invitation = token.parse().map_err(|cause| usage(anyhow!("{cause}")))?;
    if !invitation.is_for_node {
        return Err(usage(anyhow!("this token is for a user, not a node; run: raftkv-cli login TOKEN")));
    }
    let has_joined =
        pki::small_file::read_to_string(dir.join(FILE_NAME)).is_ok_and(|text| text.contains(&comment(&invitation)));
    if !has_joined {
        enrol(arguments, &invitation)?;
    }
    // The marker may have been removed already.
    let _removed = fs::remove_file(dir.join(JOINING));
    let node = NodeArguments { dir: Some(dir.clone()), config: None, data_dir: None };
    let own = node.load()?.own_member().clone();
    tell(&format!("{} is member {} of cluster {}, at {}.", own.name, own.id, invitation.cluster, own.client));
    if arguments.address.as_ref().is_some_and(|given| format!("{}:{}", given.host, given.port) != own.client) {
        tell(
            "warning: the address was already set by the token or an earlier attempt; to change the address, run: raftkv-cli \
             member update",
        );
    }
    super::init::warn_about_missing_api_names(&arguments.api_names, &node.load()?);
    warn_of_two_voters(&node.load()?, &invitation);
    if dir == Path::new(PACKAGED) {
        tell("Start it: systemctl enable --now raftkv");
    } else if arguments.no_start {
        tell(&format!("Start it: raftkv start --dir {}", super::quoted(dir)));
    } else {
        tell(&format!("Starting the node. To start it next time, run: raftkv start --dir {}", super::quoted(dir)));
        return start::run_node(&node, &mut |_| {});
    }
    Ok(())
}

/// The node has joined already, so a cluster that does not respond now is not an error.
fn warn_of_two_voters(config: &raftkv::Configuration, invitation: &Invitation) {
    let list = async {
        let client = super::node::client(config, invitation.endpoints.clone()).ok()?;
        tokio::time::timeout(LIST_TIMEOUT, client.member_list()).await.ok()?.ok()
    };
    let members = runtime().ok().and_then(|runtime| runtime.block_on(list)).unwrap_or_default();
    if members.iter().filter(|member| member.kind == "voter" && member.id != config.node.id).count() == 1 {
        tell("warning: the cluster will have two voters, so writes stop if either of them fails; add a third node");
    }
}

/// Returns the last line of the configuration, which distinguishes this node from an earlier node
/// with the same name.
fn comment(invitation: &Invitation) -> String {
    format!("\n# Joined with token {}.\n", invitation.id())
}

fn enrol(arguments: &Arguments, invitation: &Invitation) -> Result<(), Failure> {
    let dir = &arguments.dir;
    let members = MemberAddresses::resolve(&invitation.endpoints);
    match members.check_resolved() {
        // The files may be meant for another machine.
        Err(cause) if arguments.no_start && arguments.address.is_some() => tell(&format!("warning: {cause}")),
        checked => checked?,
    }
    let was_begun = dir.join(JOINING).exists() && !dir.join(FILE_NAME).exists();
    let former = examine_directory(dir, was_begun, invitation).map_err(|cause| Failure::new(USAGE, cause))?;
    let (host, port) = match &arguments.address {
        Some(given) => (given.host.clone(), given.port),
        None => members.own_address()?,
    };
    let created = NewFolder::create(dir).and_then(|new| File::create(dir.join(JOINING)).map(|_| new));
    let _new = created.with_context(|| format!("cannot create {}", dir.display()))?;
    if let Some(former) = &former {
        let aside = former.aside.display();
        former.move_aside().with_context(|| format!("cannot move the old files to {aside}; fix that and retry"))?;
        tell(&format!(
            "The files of the former member were moved to {aside}. Copy the settings that you need from its \
             {FILE_NAME}, and then delete that directory, because it contains private keys."
        ));
    }
    // Without its marker, a directory that has other files would be refused in the next attempt.
    let is_resumed = was_begun || former.is_some();
    let undo = || {
        for name in KEYS.iter().chain(&[JOINING]).filter(|_| !is_resumed) {
            let _missing = fs::remove_file(dir.join(name));
        }
    };
    let [key, api_key] = KEYS.map(|name| public_key(dir, name, invitation));
    let (key, api_key) = key.and_then(|key| Ok((key.into(), api_key?.into()))).inspect_err(|_| undo())?;
    let (client_address, peer_address) = (format!("{host}:{port}"), format!("{host}:{}", port + 1));
    let request = EnrolRequest { key, api_key, client_address, peer_address, token: String::new() };
    let reply = runtime()?.block_on(invitation.redeem(request, TIMEOUT)).map_err(|error| {
        // After any other error the token may be bound to these keys.
        if error.is_permission() {
            undo();
        }
        if error.reason() == Some(client::Reason::Unreachable) {
            return anyhow!("{error}\n{}", members.advice());
        }
        anyhow::Error::from(error)
    })?;
    let EnrolReply { authorities, certificate, api_certificate, configuration, revocation_lists, .. } = reply;
    let configuration = configuration + &api_section(&arguments.api_names) + &comment(invitation);
    let files = [
        ("ca.crt", authorities),
        ("node.crt", certificate),
        ("api.crt", api_certificate),
        (raftkv::provision::REVOCATION_LISTS, revocation_lists),
        (FILE_NAME, configuration),
    ];
    for (name, text) in files.into_iter().filter(|(_, text)| !text.is_empty()) {
        write(dir, name, &text).context("the node has already been added as a learner")?;
    }
    Ok(())
}

/// Checks that a new node can use the directory, and returns the files that must be moved first.
fn examine_directory(dir: &Path, was_begun: bool, invitation: &Invitation) -> anyhow::Result<Option<FormerMember>> {
    let data_dir = (dir == Path::new(PACKAGED)).then_some(Path::new(PACKAGED_DATA));
    if was_begun || NewDirectory::is_free(dir).unwrap_or(false) {
        return data_dir.map_or(Ok(()), check_no_data).map(|()| None);
    }
    FormerMember::find(dir, data_dir, invitation).map(Some)
}

/// Reuses the key of an earlier attempt or generates a new key, and returns its public key.
fn public_key(dir: &Path, name: &str, invitation: &Invitation) -> anyhow::Result<Vec<u8>> {
    let earlier = pki::small_file::read_to_string(dir.join(name)).ok().and_then(|pem| PrivateKey::from_pem(&pem));
    let key = earlier.map_or_else(|| PrivateKey::generate(invitation.algorithm()), Ok)?;
    write(dir, name, key.pem())?;
    Ok(key.public().to_der())
}

fn write(dir: &Path, name: &str, text: &str) -> anyhow::Result<()> {
    let path = dir.join(name);
    let write = || {
        pki::atomic_file::replace(&path, text)?;
        if dir == Path::new(PACKAGED) {
            // The service reads the files as a member of the directory's group.
            chown(&path, None, Some(dir.metadata()?.gid()))?;
            fs::set_permissions(&path, Permissions::from_mode(0o640))?;
        }
        std::io::Result::Ok(())
    };
    write().with_context(|| format!("cannot write {}; fix that and retry", path.display()))
}

//! `member replace`: adds a member, waits until it has caught up, and swaps it for an old member.
//!
//! The member list shows how far an earlier run of this command got. The promotion of the new
//! member and the removal of the old member are a single membership change, so the number of voters
//! stays constant, and the old member may be down. Only the replacement of a single voter takes two changes.

use super::add::{add_with_directory, check_directories};
use super::change::{apply, names, show};
use super::invite::{new_member, print_join_command};
use super::{replacement_record, resolve_member};
use crate::connection::connect;
use crate::connection::globals::Globals;
use crate::failure::{Code, Failure};
use crate::options::{self};
use crate::output::print_stderr;
use crate::quoting::quoted;
use crate::tokens::invitations;
use clap::Args;
use client::{Client, Member, MemberChange, MemberEdit, NewMember, Quorum, check_absent};
use pki::invitation::InvitedMember;
use protocol::proto::control::RecordChange;
use std::path::PathBuf;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Replace a member with a new one
///
/// Prints the command to run on the new machine, and waits. When the new node has caught up, it is
/// promoted (unless the old member is a learner), and the old member is removed. If this command is
/// interrupted, run it again to resume. For a day after the replacement, repeating the command
/// succeeds without a change.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  raftkv-cli member replace n2 n4
  raftkv-cli member replace n2 n4 --client 10.0.0.4:7420 --peer 10.0.0.4:7421 \\
      --ca-dir out/ca")]
pub(crate) struct ReplaceArguments {
    /// The name or ID of the member to remove
    old: String,
    /// The new member's name
    #[arg(value_name = "NEW-NAME")]
    new: String,
    /// The address at which other nodes reach the new member [default: reported by the new node]
    #[arg(long, value_name = "HOST:PORT", requires = "client")]
    peer: Option<String>,
    /// The address at which clients reach the new member
    #[arg(long, value_name = "HOST:PORT", requires = "peer")]
    client: Option<String>,
    /// Instead of creating a token, write the new node's directory using the CA in this directory
    #[arg(long, value_name = "DIR", requires = "peer")]
    ca_dir: Option<PathBuf>,
    /// The directory to create for the new node [default: the name]
    #[arg(long, value_name = "DIR", requires = "ca_dir")]
    out: Option<PathBuf>,
    /// How long the token is valid, and how long this command waits
    #[arg(long, default_value = "1h", value_parser = options::ttl)]
    ttl: Duration,
    /// Show the quorum before and after the replacement, without making it
    #[arg(long)]
    dry_run: bool,
}

pub(super) async fn run(arguments: ReplaceArguments, globals: &Globals) -> Result<(), Failure> {
    let (client, name) = (connect::client(globals)?, &arguments.new);
    let members = settled_members(&client).await?;
    let new = members.iter().find(|member| member.name == *name).cloned();
    let is_voter = new.as_ref().is_some_and(|new| new.kind == "voter");
    let old = match resolve_member(members, &arguments.old) {
        Err(_) if new.is_some() && replacement_record::exists(&client, &arguments.old, name).await? => {
            let role = if is_voter { "a voter" } else { "a learner" };
            print_stderr(&format!(
                "No member was changed: {name} is {role}, and has already replaced {}.",
                arguments.old
            ));
            return if arguments.dry_run { Ok(()) } else { clean_up(&client, &arguments, globals).await };
        }
        Ok(old)
            if old.name == *name
                || (is_voter && !replacement_record::exists(&client, &arguments.old, name).await?) =>
        {
            return Err(Failure::usage(format!("{name} is already a member, so it cannot replace a member"))
                .with_next(format!("choose a new name, or run raftkv-cli member remove {}", old.name)));
        }
        found => found?,
    };
    if let Some(learner) = &new {
        check_addresses(learner, &arguments)?;
    }
    if new.is_none() {
        super::check_restrictions(&client).await?;
    }
    if arguments.dry_run {
        // An earlier attempt that has added the member has also written its directory.
        check_directories(arguments.ca_dir.as_deref(), arguments.out.as_deref().filter(|_| new.is_none()))?;
        return dry_run(&client, &old, new.as_ref(), &arguments, globals).await;
    }
    provision(&client, &arguments, new.is_some(), globals).await?;
    // In format 8, a full store rejects the record, but that must not prevent a replacement.
    if let Err(error) = replacement_record::write(&client, &old, name, arguments.ttl).await {
        print_stderr(&format!(
            "warning: cannot record the replacement, so repeating this command after it has completed will fail: {error}"
        ));
    }
    let (began, mut told) = (Instant::now(), String::new());
    loop {
        let obstacle = match swap(&client, &old, name, globals).await {
            Ok(()) => {
                let role = if has_vote(&old) { "is a voter" } else { "is a learner" };
                print_stderr(&format!(
                    "{name} {role}, and {} is no longer a member. Delete the old member's data and keys.",
                    old.name
                ));
                return clean_up(&client, &arguments, globals).await;
            }
            Err(failure) if matches!(failure.code, Code::Unavailable | Code::OutcomeUnknown) => failure,
            Err(failure) => return Err(failure),
        };
        if began.elapsed() >= arguments.ttl {
            return Err(obstacle.with_next("the same command again: it resumes where it stopped"));
        }
        if obstacle.cause != told {
            told = obstacle.cause;
            print_stderr(&format!("waiting: {told}"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Rejects addresses that differ from those with which an earlier attempt has added the member.
fn check_addresses(learner: &Member, arguments: &ReplaceArguments) -> Result<(), Failure> {
    let Member { name, client_address, peer_address, .. } = learner;
    let given = arguments.client.as_ref().zip(arguments.peer.as_ref());
    if given.is_none_or(|given| given == (client_address, peer_address)) {
        return Ok(());
    }
    Err(Failure::usage(format!("{name} is already a learner, with --client {client_address} --peer {peer_address}"))
        .with_next(format!("give those addresses, or first run raftkv-cli member remove {name}")))
}

/// Shows the quorum before the replacement, and after it if the new member is reachable.
///
/// The leader cannot plan the promotion of a member that has not caught up. It is therefore asked
/// about a change of learners only, which checks the new name and addresses and reports the quorum.
async fn dry_run(
    client: &Client,
    old: &Member,
    new: Option<&Member>,
    arguments: &ReplaceArguments,
    globals: &Globals,
) -> Result<(), Failure> {
    let edit = match new {
        Some(promoted) if promoted.kind == "voter" => MemberEdit::Remove(old.id),
        Some(learner) => MemberEdit::Remove(learner.id),
        None => MemberEdit::Add(new_member(&arguments.new, arguments.client.clone().zip(arguments.peer.clone()))),
    };
    let mut names = names(client).await;
    let MemberChange { before, after, .. } = apply(client, vec![edit], &names, true, globals).await?;
    let added = after.learners.into_iter().find(|id| !before.learners.contains(id));
    let id = new.map(|new| new.id).or(added);
    let id = id.ok_or_else(|| Failure::other("the node did not report the ID of the new member"))?;
    names.insert(id, arguments.new.clone());
    let swapped = |ids: &[u64], includes_new: bool| -> Vec<u64> {
        ids.iter().copied().filter(|other| ![old.id, id].contains(other)).chain(includes_new.then_some(id)).collect()
    };
    let (voters, reachable) = (swapped(&before.voters, has_vote(old)), swapped(&before.reachable, has_vote(old)));
    let learners = swapped(&before.learners, !has_vote(old));
    let needed = u32::try_from(voters.len() / 2 + 1).expect("a cluster has few voters");
    let after = Quorum { needed, voters, learners, reachable };
    show(&MemberChange { before, after, index: None, added: Vec::new() }, &names, globals)
}

/// Provides the join token or the directory for the new node, unless an earlier attempt already
/// did.
async fn provision(
    client: &Client,
    arguments: &ReplaceArguments,
    is_added: bool,
    globals: &Globals,
) -> Result<(), Failure> {
    let (name, addresses) = (&arguments.new, arguments.client.clone().zip(arguments.peer.clone()));
    let out = arguments.out.clone().unwrap_or_else(|| name.into());
    if let Some((ca_dir, (client_address, peer_address))) = arguments.ca_dir.as_ref().zip(addresses.clone()) {
        client::clean_up(&out)?;
        if !is_added || check_absent(&out).is_ok() {
            let new = NewMember { name: name.clone(), peer_address, client_address };
            add_with_directory(client, new, ca_dir, &out, globals).await?;
        }
        print_stderr(&format!(
            "Copy {out} to its machine, and run there:  raftkv start --dir {out}",
            out = quoted(out.as_os_str())
        ));
    } else if !is_added {
        let member = InvitedMember { addresses, promote: false, id: None };
        print_join_command(client, name, member, arguments.ttl, globals).await?;
    }
    Ok(())
}

async fn swap(client: &Client, old: &Member, name: &str, globals: &Globals) -> Result<(), Failure> {
    let members = settled_members(client).await?;
    let new = members.iter().find(|member| member.name == name);
    let new = new.ok_or_else(|| Failure::new(Code::Unavailable, format!("{name} has not joined yet")))?;
    let promotion = (has_vote(old) && new.kind != "voter").then_some(MemberEdit::Promote(new.id));
    let removal = members.iter().any(|member| member.id == old.id).then_some(MemberEdit::Remove(old.id));
    let edits: Vec<MemberEdit> = promotion.into_iter().chain(removal).collect();
    if edits.is_empty() {
        return Ok(());
    }
    if client.status_at(&new.client_address).await.is_err() {
        return Err(Failure::new(Code::Unavailable, format!("{name} does not respond at {} yet", new.client_address)));
    }
    let names = names(client).await;
    let is_only_voter = members.iter().all(|member| member.id == old.id || member.kind != "voter");
    if is_only_voter && let [promotion, removal] = &edits[..] {
        // The new member can copy the issuing certificate only while both members are voters.
        let before = apply(client, vec![promotion.clone()], &names, false, globals).await?.before;
        let removed = apply(client, vec![removal.clone()], &names, false, globals).await?;
        return show(&MemberChange { before, ..removed }, &names, globals);
    }
    show(&apply(client, edits, &names, false, globals).await?, &names, globals)
}

/// Returns whether the member is a voter, including a voter that is temporarily a learner because
/// it is under repair.
fn has_vote(member: &Member) -> bool {
    member.kind == "voter" || member.under_repair
}

/// Returns an up-to-date member list once no membership change is in progress.
async fn settled_members(client: &Client) -> Result<Vec<Member>, Failure> {
    // The leader delays this dry run while the voters are changing. Its result does not matter.
    if let Err(error @ client::Error::Unavailable { .. }) = client.change_members(Vec::new(), true).await {
        return Err(error.into());
    }
    // A linearizable read of any key brings the node that serves the next request up to date.
    client.get("members").await?;
    Ok(client.member_list().await?)
}

async fn clean_up(client: &Client, arguments: &ReplaceArguments, globals: &Globals) -> Result<(), Failure> {
    // Each interrupted attempt has left an unused token behind.
    for (id, row) in invitations(client).await? {
        if row.token.name == arguments.new && row.member.is_some() && row.used_by.is_none() {
            client.change_record(RecordChange::removal(pki::invitation::record_of(&id))).await?;
        }
    }
    connect::close_session(client, globals).await;
    Ok(())
}

//! `member update`: changes the addresses or the leader priority of a member.

use super::change::{names, show};
use crate::commands::cluster::settings;
use crate::connection::connect;
use crate::connection::globals::Globals;
use crate::failure::{Code, Failure};
use crate::output::{print_result, print_stderr};
use crate::quoting::quoted;
use clap::{ArgGroup, Args};
use client::{Client, Error, Member};
use protocol::proto::control::PriorityChange;
use protocol::proto::control::request::Kind;
use protocol::settings::PRIORITY_MAX;
use serde_json::json;

/// Change the addresses or the leader priority of a member
///
/// The other members then connect to the new addresses. A node listens on all addresses of its
/// machine, so it needs no change unless its ports change. If the cluster has no quorum, use
/// `raftkv readdress`.
///
/// Leadership moves to the voter with the highest priority as soon as that voter has been healthy for a
/// few seconds. A voter with a lower priority still leads if no other voter can.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("changes").required(true).multiple(true)))]
#[command(after_help = "Examples:
  raftkv-cli member update n2 --client 10.1.0.2:7420 --peer 10.1.0.2:7421
  raftkv-cli member update n3 --priority 0")]
pub(crate) struct UpdateArguments {
    #[command(flatten)]
    target: super::TargetArguments,
    /// The address at which other nodes reach the member
    #[arg(long, value_name = "HOST:PORT", group = "changes")]
    peer: Option<String>,
    /// The address at which clients reach the member
    #[arg(long, value_name = "HOST:PORT", group = "changes")]
    client: Option<String>,
    /// The leader priority, from 0 to 100. Members start with 50
    #[arg(long, value_name = "NUMBER", group = "changes", allow_negative_numbers = true)]
    #[arg(value_parser = clap::value_parser!(u32).range(0..=i64::from(PRIORITY_MAX)))]
    priority: Option<u32>,
    /// Proceed even if the other members do not form a quorum without this member
    #[arg(long)]
    force: bool,
}

pub(super) async fn run(arguments: UpdateArguments, globals: &Globals) -> Result<(), Failure> {
    let client = connect::client(globals)?;
    let member = super::find(&client, &arguments.target.member, globals).await?;
    let (priority, dry_run) = (arguments.priority, arguments.target.dry_run);
    if arguments.peer.is_some() || arguments.client.is_some() {
        change_addresses(&client, member.clone(), arguments, globals).await?;
    }
    let Some(priority) = priority else { return Ok(()) };
    let before = settings::read(&client).await?.priority(member.id);
    if !dry_run {
        settings::send(&client, Kind::ChangePriority(PriorityChange { member: member.id, priority })).await?;
    }
    let line = format!("{}: priority {before} -> {priority}{}", member.name, if dry_run { " (dry run)" } else { "" });
    print_result(
        globals,
        line,
        &json!({ "id": member.id, "name": member.name, "priority": priority, "dry_run": dry_run }),
    )
}

async fn change_addresses(
    client: &Client,
    old: Member,
    arguments: UpdateArguments,
    globals: &Globals,
) -> Result<(), Failure> {
    let dry_run = arguments.target.dry_run;
    let new = Member {
        peer_address: arguments.peer.unwrap_or_else(|| old.peer_address.clone()),
        client_address: arguments.client.unwrap_or_else(|| old.client_address.clone()),
        ..old.clone()
    };
    let Member { name, client_address, peer_address, .. } = &new;
    if new == old {
        print_stderr(&format!("{name} already has these addresses"));
        return Ok(());
    }
    let names = names(client).await;
    match client.update_member(new.clone(), arguments.force, dry_run).await {
        Ok(change) => show(&change, &names, globals)?,
        Err(Error::Unsafe { endpoint, change, .. }) => {
            show(&change, &names, globals)?;
            return Err(Failure::new(
                Code::Unsafe,
                format!("refused as unsafe: writes would stop until {name} responds at its new address"),
            )
            .at(endpoint)
            .with_next(
                "start the voters that are down, or pass --force if the member already responds at the new address",
            ));
        }
        Err(error @ Error::OutcomeUnknown { .. }) => {
            return Err(Failure::from(error).with_next("the same command again"));
        }
        Err(error) => return Err(error.into()),
    }
    if !dry_run {
        // The brackets of an IPv6 address are a pattern in a shell.
        let [node, peer] = [client_address, peer_address].map(|address| quoted(format!("{name}={address}").as_ref()));
        print_stderr(&format!(
            "If {name} does not listen there yet, stop it, run this on its machine, and start it:\n  \
             raftkv readdress --dir DIR --node {node} --peer {peer}"
        ));
    }
    Ok(())
}

//! `leader`: shows the leader, or transfers leadership.

use crate::commands::cluster::member::find;
use crate::connection::connect;
use crate::connection::globals::Format;
use crate::connection::globals::Globals;
use crate::failure::{Code, Failure};
use crate::output::{Output, print_stderr};
use clap::Subcommand;
use client::{Client, Error, Member};
use serde_json::json;
use std::io::{self, Write};

/// The subcommands of `leader`.
#[derive(Debug, Subcommand)]
pub(crate) enum LeaderCommand {
    /// Show the leader
    Show,
    /// Transfer leadership to another node, for example before maintenance
    Transfer {
        /// The name or ID of the new leader. The default is the healthy voter with the highest priority
        /// that is closest to a majority
        member: Option<String>,
    },
}

pub(crate) async fn run(command: LeaderCommand, globals: &Globals) -> Result<(), Failure> {
    let client = connect::client(globals)?;
    let leader = match command {
        LeaderCommand::Show => {
            let unknown = || {
                Failure::new(Code::Unavailable, "no node knows of a leader at this moment")
                    .at(connect::endpoints_text(globals))
                    .with_next("raftkv-cli status, to see which nodes respond")
            };
            let statuses = client.cluster_status().await?;
            // Use the highest term, because an old leader may not know yet that it was deposed.
            let known = statuses.iter().filter_map(|status| status.status.as_ref().ok());
            let newest = known.filter(|status| status.leader.is_some()).max_by_key(|status| status.term);
            newest.and_then(|status| status.leader).ok_or_else(unknown)?
        }
        LeaderCommand::Transfer { member } => {
            let target = match member {
                Some(member) => Some(find(&client, &member, globals).await?.id),
                None => None,
            };
            let leader = client.transfer_leadership(target).await.map_err(transfer_failure)?;
            warn_if_outranked(&client, leader).await;
            leader
        }
    };
    let member = member_of(&client, leader).await;
    let mut output = Output::escaping();
    output.write(|out| print(out, leader, member.as_ref(), globals.output.unwrap_or(Format::Plain)))?;
    output.finish()
}

/// Converts the error of a failed transfer. It suggests checking the leader, because a longer
/// timeout does not help.
fn transfer_failure(error: Error) -> Failure {
    let next = if matches!(error, Error::OutcomeUnknown { .. }) {
        "raftkv-cli leader show, to see which node is the leader"
    } else if matches!(error, Error::Unavailable { .. }) {
        "raftkv-cli status, to see which nodes respond"
    } else {
        return error.into();
    };
    Failure::from(error).with_next(next)
}

/// Warns if the priorities will undo a transfer.
async fn warn_if_outranked(client: &Client, leader: u64) {
    let Some((settings, _)) = client.settings().await.ok().filter(|(it, _)| !it.priorities.is_empty()) else { return };
    let members = client.member_list().await.unwrap_or_default();
    let best = members.iter().filter(|member| member.kind == "voter").max_by_key(|member| settings.priority(member.id));
    if let Some(best) = best.filter(|best| settings.priority(best.id) > settings.priority(leader)) {
        print_stderr(&format!(
            "warning: {0} has a higher priority, so it becomes the leader again while it is healthy; to prevent \
             that: raftkv-cli member update {0} --priority 0",
            best.name
        ));
    }
}

async fn member_of(client: &Client, id: u64) -> Option<Member> {
    let members = client.member_list().await.ok()?;
    members.into_iter().find(|member| member.id == id)
}

fn print(out: &mut dyn Write, leader: u64, member: Option<&Member>, format: Format) -> io::Result<()> {
    let (name, address) = member.map_or(("", ""), |member| (&*member.name, &*member.client_address));
    match format {
        Format::Json => writeln!(out, "{}", json!({ "id": leader, "name": name, "client_address": address })),
        Format::Table | Format::Plain => writeln!(out, "{leader}\t{name}\t{address}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whoever_does_not_know_what_became_of_a_transfer_looks_at_the_leader() {
        let error = crate::failure::tests::coded(protocol::proto::client::ErrorCode::OutcomeUnknown);
        let failure = transfer_failure(error);
        assert_eq!(failure.code, Code::OutcomeUnknown);
        assert_eq!(failure.next.as_deref(), Some("raftkv-cli leader show, to see which node is the leader"));
    }

    #[test]
    fn leader_is_shown_with_name_and_address() {
        let member = Member {
            id: 2,
            name: "n2".into(),
            peer_address: "h:2".into(),
            client_address: "h:1".into(),
            kind: "voter".into(),
            under_repair: false,
        };
        let mut out = Vec::new();
        print(&mut out, 2, Some(&member), Format::Plain).unwrap();
        print(&mut out, 3, None, Format::Json).unwrap();
        assert_eq!(String::from_utf8(out).unwrap(), "2\tn2\th:1\n{\"id\":3,\"name\":\"\",\"client_address\":\"\"}\n");
    }
}

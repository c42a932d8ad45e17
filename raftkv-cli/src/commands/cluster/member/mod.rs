//! `member`: shows and changes the members of the cluster.

mod add;
mod change;
mod invite;
mod issuer;
mod list;
mod replace;
mod replacement_record;
mod update;

use crate::connection::connect;
use crate::connection::globals::Globals;
use crate::failure::{Code, Failure};
use clap::{Args, Subcommand};
use client::{Client, Member, MemberEdit};
use protocol::health::{Kind, assess};

/// The subcommands of `member`.
#[derive(Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// List the members with their addresses
    List,
    /// Add a member, as a learner that does not vote yet
    Add(add::AddArguments),
    /// Promote a learner to a voter
    Promote(TargetArguments),
    /// Remove a member permanently
    Remove(TargetArguments),
    Replace(replace::ReplaceArguments),
    Update(update::UpdateArguments),
}

/// The member to change, and whether the change is a dry run.
#[derive(Debug, Args)]
pub(crate) struct TargetArguments {
    /// The member's name or ID
    pub(crate) member: String,
    /// Show the quorum before and after the change, without making it
    #[arg(long)]
    pub(crate) dry_run: bool,
}

pub(crate) async fn run(command: MemberCommand, globals: &Globals) -> Result<(), Failure> {
    match command {
        MemberCommand::List => list::run(globals).await,
        MemberCommand::Add(arguments) => add::run(arguments, globals).await,
        MemberCommand::Replace(arguments) => replace::run(arguments, globals).await,
        MemberCommand::Update(arguments) => update::run(arguments, globals).await,
        MemberCommand::Promote(arguments) => change::run(arguments, MemberEdit::Promote, globals).await,
        MemberCommand::Remove(arguments) => change::run(arguments, MemberEdit::Remove, globals).await,
    }
}

/// A new member inherits the restrictions of one member, so they must be those of all members.
async fn check_restrictions(client: &Client) -> Result<(), Failure> {
    let verdict = assess(&client.observe_nodes(&client.cluster_status().await?).await, 0);
    let Some(problem) = verdict.problems.into_iter().find(|it| it.kind == Kind::RestrictionsDiffer) else {
        return Ok(());
    };
    let cause = format!("a new member could admit clients that the cluster refuses, because {}", problem.message);
    Err(Failure::new(Code::Unsafe, cause).with_next(problem.next.unwrap_or_default()))
}

/// Returns the member with this name or ID.
pub(crate) async fn find(client: &Client, given: &str, globals: &Globals) -> Result<Member, Failure> {
    resolve_member(client.member_list().await?, given).map_err(|failure| failure.at(connect::endpoints_text(globals)))
}

/// Returns the only member whose name or ID is `given`. In an old cluster, the name of one member
/// may be the ID of another.
fn resolve_member(members: Vec<Member>, given: &str) -> Result<Member, Failure> {
    let shown = |members: &[Member]| {
        members.iter().map(|member| format!("{} ({})", member.name, member.id)).collect::<Vec<_>>().join(", ")
    };
    let all = shown(&members);
    let is_match = |member: &Member| member.name == given || member.id.to_string() == given;
    let mut matching: Vec<Member> = members.into_iter().filter(is_match).collect();
    let failure = match (matching.pop(), matching.is_empty()) {
        (Some(member), true) => return Ok(member),
        (Some(other), false) => {
            matching.push(other);
            format!("`{given}` is the name of one member and the ID of another: {}", shown(&matching))
        }
        (None, _) => format!("no member has the name or ID `{given}`; the members are {all}"),
    };
    Err(Failure::usage(failure).with_next("raftkv-cli member list"))
}

/// Returns the certificates and the clock of one member, or `None` if the member runs an older
/// version that does not report them.
async fn certificates(client: &client::Client) -> Result<Option<protocol::proto::admin::CertificateStatus>, Failure> {
    let status = client.status().await?;
    let Some(own) = status.members.iter().find(|member| member.id == status.node) else { return Ok(None) };
    Ok(client.certificates_at(&own.client_address).await.ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_found_by_name_or_number_and_never_guessed() {
        let member = |id: u64, name: &str| Member {
            id,
            name: name.into(),
            peer_address: "h:2".into(),
            client_address: "h:1".into(),
            kind: "voter".into(),
            under_repair: false,
        };
        let members = || vec![member(1, "2"), member(2, "b"), member(3, "c")];
        assert_eq!(resolve_member(members(), "c").unwrap().id, 3);
        assert_eq!(resolve_member(members(), "1").unwrap().id, 1);
        let ambiguous = resolve_member(members(), "2").unwrap_err();
        assert!(ambiguous.cause.contains("2 (1), b (2)"), "{ambiguous}");
        let unknown = resolve_member(members(), "9").unwrap_err();
        assert!(unknown.cause.contains("2 (1), b (2), c (3)"), "{unknown}");
    }
}

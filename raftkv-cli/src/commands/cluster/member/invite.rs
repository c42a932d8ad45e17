//! Join tokens, with which a new node adds itself to the cluster.

use crate::commands::access::token::invite;
use crate::connection::globals::Globals;
use crate::failure::{Code, Failure};
use client::admin::invitation::Invitation;
use client::{Client, MemberEdit, NewMember};
use pki::invitation::{InvitedMember, NO_JOIN_DURING_ROTATION};
use std::time::Duration;

/// Creates a join token, and prints the command to run on the new machine.
pub(super) async fn print_join_command(
    client: &Client,
    name: &str,
    member: InvitedMember,
    ttl: Duration,
    globals: &Globals,
) -> Result<(), Failure> {
    // A dry run reports an unacceptable name or address here instead of on the new machine.
    client.change_members(vec![MemberEdit::Add(new_member(name, member.addresses.clone()))], true).await?;
    if super::certificates(client).await?.is_some_and(|status| status.rotating) {
        return Err(Failure::new(Code::Unsafe, NO_JOIN_DURING_ROTATION));
    }
    let command = |token: &Invitation| format!("raftkv join --dir {name} {token}");
    invite(client, name, Some(member), ttl, None, command, globals).await
}

/// Describes a member for a dry run. Placeholders stand in for addresses that are not known yet.
pub(super) fn new_member(name: &str, addresses: Option<(String, String)>) -> NewMember {
    let unknown = || ("new.invalid:1".to_owned(), "new.invalid:2".to_owned());
    let (client_address, peer_address) = addresses.unwrap_or_else(unknown);
    NewMember { name: name.to_owned(), peer_address, client_address }
}

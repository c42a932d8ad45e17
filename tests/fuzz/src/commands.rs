//! Batches of commands, which are the payloads of log entries.

use crate::frames;
use crate::state::{State, TIME_MS};
use bytes::Bytes;
use storage::payload::{
    AccessChange, AccessRow, BatchDecoder, BatchEncoder, BatchItem, Command, EncodedCommand, EndedCredentials,
    Permission, Role, User,
};

/// Checks that a valid command survives encoding, and that any batch leaves a state that can be
/// opened again.
pub fn check(input: &[u8]) {
    for item in BatchDecoder::new(input).flatten() {
        let mut batch = BatchEncoder::new();
        batch.append_encoded(&encode(&item));
        let payload = batch.take(Some(TIME_MS));
        assert_eq!(BatchDecoder::new(&payload).collect::<Vec<_>>(), [Ok(item)]);
    }
    let mut state = State::new();
    if state.apply(Bytes::copy_from_slice(input)).is_some() {
        state.check_restart();
    }
}

fn encode(item: &BatchItem<'_>) -> EncodedCommand {
    let command = EncodedCommand::of(&item.command, item.session);
    match item.user {
        Some(user) => command.as_user(user),
        None => command,
    }
}

/// Returns a batch for each kind of command, and a batch with all of the commands.
#[must_use]
pub fn samples() -> Vec<Vec<u8>> {
    let of_clients = frames::requests().into_iter().filter_map(|request| frames::write_of(&request));
    let mut commands: Vec<EncodedCommand> = of_clients.map(|write| write.command).collect();
    commands.push(commands[0].as_user("ann"));
    let own = [Command::Expire { leases_max: 4, sessions_max: 4, keys_max: 4 }, Command::ChangeAccess(access_change())];
    commands.extend(own.iter().map(|command| EncodedCommand::of(command, None)));
    let credentials = EndedCredentials { revocation: Some((b"deleted/ann", 1)), token_keys: vec![b"a"] };
    commands.push(EncodedCommand::of(
        &Command::DeleteUser { change: access_change(), credentials: Box::new(credentials) },
        None,
    ));
    let batch_of = |commands: &[EncodedCommand]| {
        let mut batch = BatchEncoder::new();
        commands.iter().for_each(|command| batch.append_encoded(command));
        batch.take(Some(TIME_MS + 6000)).to_vec()
    };
    commands.chunks(1).chain([&commands[..]]).map(batch_of).collect()
}

fn access_change() -> AccessChange {
    let permission = Permission { start: "a".into(), end: Some("b".into()), read: true, write: true };
    let user = User { password: Some("hash".to_owned()), roles: ["root".to_owned(), "writer".to_owned()].into() };
    let rows = vec![
        AccessRow::Role("writer".to_owned(), Some(Role { permissions: vec![permission] })),
        AccessRow::User("root".to_owned(), Some(user)),
    ];
    AccessChange { seen: 0, is_on: true, rows }
}

//! The command that deletes a user together with the user's credentials.
//!
//! It is a change of users and roles that is followed by [`EndedCredentials`]. Both parts are applied
//! or neither, so a new user with the same name cannot inherit a certificate or a token.

use super::InvalidCommand;
use super::decode::Reader;
use super::encode::{length_u32, put_bytes};
use bytes::{BufMut, BytesMut};

/// The credentials that end with their user.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EndedCredentials<'a> {
    /// The subject of a revocation of certificates, and its time in seconds since 1970.
    pub revocation: Option<(&'a [u8], u64)>,
    /// The [keys of the records](crate::state::Access::key_of_record) of the tokens.
    pub token_keys: Vec<&'a [u8]>,
}

impl<'a> EndedCredentials<'a> {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        let (subject, time) = self.revocation.unwrap_or_default();
        put_bytes(out, subject);
        out.put_u64(time);
        out.put_u32(length_u32(self.token_keys.len()));
        self.token_keys.iter().for_each(|key| put_bytes(out, key));
    }

    pub(super) fn decode(reader: &mut Reader<'a>) -> Result<EndedCredentials<'a>, InvalidCommand> {
        let revocation = Some((reader.prefixed()?, reader.u64()?)).filter(|(subject, _)| !subject.is_empty());
        let token_keys = (0..reader.u32()?).map(|_| reader.prefixed()).collect::<Result<Vec<_>, _>>()?;
        if token_keys.iter().any(|key| key.is_empty()) {
            return Err(InvalidCommand::EmptyKey);
        }
        Ok(EndedCredentials { revocation, token_keys })
    }
}

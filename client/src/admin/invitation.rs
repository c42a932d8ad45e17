//! Single-use tokens that are exchanged for a certificate: a node certificate with `raftkv join`,
//! or a user certificate with `raftkv-cli login` (`docs/decisions/0014-certificates.md`).

use crate::admin::{error_of, failure_of, unknown_outcome};
use crate::client::{Client, Deadline};
use crate::error::{Error, Reason};
use crate::routing::policy::connect_error;
use crate::routing::route::Doubt;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use pki::invitation::{InvitationRow, InvitedMember, record_of};
use pki::token::TokenRow;
use pki::{Algorithm, Certificate, Identity, Subject};
use prost::Message;
use protocol::proto::admin::{EnrolReply, EnrolRequest};
use protocol::proto::control::RecordChange;
use std::collections::VecDeque;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;
use transport::{AdminError, EnrolError};

const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// An invitation in the form that its holder receives: `raftkv_ID_SECRET.REST`, where `REST` is
/// this message and a checksum, in Base64.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(skip_debug)]
pub struct Invitation {
    /// The part before the dot. Empty in the encoded message.
    #[prost(string, tag = "1")]
    token: String,
    /// The cluster.
    #[prost(string, tag = "2")]
    pub cluster: String,
    /// The name of the new member or user.
    #[prost(string, tag = "3")]
    pub name: String,
    /// Whether it is for a node.
    #[prost(bool, tag = "4")]
    pub is_for_node: bool,
    /// The client addresses of the members.
    #[prost(string, repeated, tag = "5")]
    pub endpoints: Vec<String>,
    /// The SHA-256 of the key of each trusted CA.
    #[prost(bytes = "vec", repeated, tag = "6")]
    authority_hashes: Vec<Vec<u8>>,
    #[prost(bool, tag = "7")]
    is_post_quantum: bool,
    /// Other addresses that lead to the cluster, such as a load balancer's.
    #[prost(string, repeated, tag = "8")]
    entrances: Vec<String>,
}

impl Invitation {
    /// Creates an invitation, and stores its row.
    ///
    /// # Errors
    /// [`Error::Unsupported`] if no member can issue certificates.
    pub async fn create(
        client: &Client,
        name: &str,
        member: Option<InvitedMember>,
        ttl: Duration,
    ) -> Result<Invitation, Error> {
        Invitation::create_limited(client, name, member, ttl, None).await
    }

    /// Like [`create`](Invitation::create), with the lifetime of the certificate of a login.
    #[doc(hidden)]
    pub async fn create_limited(
        client: &Client,
        name: &str,
        member: Option<InvitedMember>,
        ttl: Duration,
        lifetime: Option<Duration>,
    ) -> Result<Invitation, Error> {
        let identity = client.credentials().identity();
        let (cluster, is_for_node) = (identity.cluster.to_string(), member.is_some());
        if !is_for_node && let Err(cause) = Identity::client(identity.cluster.clone(), name) {
            return Err(Error::Invalid { endpoint: String::new(), cause: cause.to_string(), reason: None });
        }
        let endpoints: Vec<String> = client.member_list().await?.into_iter().map(|it| it.client_address).collect();
        let (authorities, algorithm) = find_issuer(client, &endpoints).await?;
        let user = match &identity.subject {
            Subject::Client(user) => user.clone(),
            Subject::Node(_) => String::new(),
        };
        let mut entrances = client.configured_endpoints();
        entrances.retain(|address| !endpoints.contains(address));
        let (id, token, row) = TokenRow::create(name.to_owned(), ttl);
        let row = InvitationRow {
            token: row,
            cluster: cluster.clone(),
            user,
            member,
            used_by: None,
            lifetime_seconds: lifetime.map(|it| it.as_secs()),
            certificate: None,
        };
        let json = serde_json::to_vec(&row).expect("strings and numbers always serialize to JSON");
        client.change_record(RecordChange::write(record_of(&id), json, Some(ttl))).await?;
        Ok(Invitation {
            token,
            cluster,
            name: name.to_owned(),
            is_for_node,
            endpoints,
            authority_hashes: authorities.iter().map(|authority| authority.key().sha256()).collect(),
            is_post_quantum: algorithm == Algorithm::MlDsa65,
            entrances,
        })
    }

    /// Makes [`redeem`](Invitation::redeem) also use these addresses, for a holder who reaches the
    /// cluster in another way than the creator of the invitation did.
    #[doc(hidden)]
    pub fn add_entrances(&mut self, addresses: Vec<String>) {
        self.entrances.splice(..0, addresses);
    }

    /// The invitation's ID, as `token list` shows it.
    #[must_use]
    pub fn id(&self) -> &str {
        pki::token::id_of(&self.token).unwrap_or_default()
    }

    /// The algorithm for the holder's keys.
    #[must_use]
    pub fn algorithm(&self) -> Algorithm {
        if self.is_post_quantum { Algorithm::MlDsa65 } else { Algorithm::EcdsaP256 }
    }

    /// Exchanges the invitation for certificates. The call can be repeated with the same keys. The
    /// endpoints in the reply include the address that has worked.
    ///
    /// # Errors
    /// [`Error::Permission`] if the token is rejected, and [`Error::Tls`] if the nodes do not
    /// belong to the cluster that the invitation names. [`Error::OutcomeUnknown`] if an attempt may have used the
    /// token.
    pub async fn redeem(&self, request: EnrolRequest, timeout: Duration) -> Result<EnrolReply, Error> {
        let (request, deadline) = (EnrolRequest { token: self.token.clone(), ..request }, Deadline::after(timeout));
        // A node has to reach the members in any case, but a user often cannot.
        let [first, second] =
            if self.is_for_node { [&self.endpoints, &self.entrances] } else { [&self.entrances, &self.endpoints] };
        let mut doubt = Doubt::default();
        loop {
            let mut waiting: VecDeque<String> = first.iter().chain(second).cloned().collect();
            let (mut errors, mut member_error) = (Vec::<Error>::new(), None);
            while let Some(address) = waiting.pop_front() {
                if errors.iter().any(|error| error.endpoint() == address) {
                    continue;
                }
                errors.push(match transport::enrol(&address, &self.authority_hashes, &request).await {
                    Ok(mut reply) => {
                        if !reply.endpoints.contains(&address) {
                            reply.endpoints.insert(0, address);
                        }
                        return Ok(reply);
                    }
                    Err(EnrolError::Request(error)) => {
                        if let AdminError::Node(refusal) = &error {
                            refusal.leader.iter().for_each(|leader| waiting.push_front(leader.client_address.clone()));
                        }
                        let failure = failure_of(error);
                        unknown_outcome(&address, &failure).inspect(|error| doubt.note(error));
                        let error = error_of(&address, failure);
                        if !matches!(error, Error::Unavailable { .. }) {
                            return Err(doubt.conclude(error));
                        }
                        member_error.insert(error).clone()
                    }
                    Err(EnrolError::Connect(cause)) => connect_error(&address, &cause),
                    Err(cause @ (EnrolError::OtherCluster | EnrolError::Clock)) => {
                        let reason = matches!(cause, EnrolError::Clock).then_some(Reason::OutsideValidity);
                        Error::Tls { endpoint: address, cause: format!("the node is not trusted: {cause}"), reason }
                    }
                });
            }
            // An error from a member of the right cluster is the most useful, and a missing
            // response is the least useful.
            let error = member_error.or_else(|| no_node_responds(&errors));
            let error = error.or_else(|| errors.into_iter().max_by_key(Error::is_permission));
            let error = error.expect("an invitation has at least one endpoint");
            if deadline.is_over() || error.is_permission() {
                return Err(doubt.conclude(error));
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Combines the errors of all addresses, if none of them could be reached. Any of the addresses may be
/// the one that the holder expects to work.
fn no_node_responds(errors: &[Error]) -> Option<Error> {
    let describe = |error: &Error| {
        let Error::Unavailable { endpoint, cause, .. } = error else { return None };
        Some(format!("{endpoint}: {cause}"))
    };
    let causes = errors.iter().map(describe).collect::<Option<Vec<_>>>()?.join("; ");
    let endpoint = errors.last()?.endpoint().to_owned();
    Some(Error::Unavailable {
        endpoint,
        cause: format!("no node responds: {causes}"),
        reason: Some(Reason::Unreachable),
    })
}

/// Returns the CAs that a member with an issuer trusts, and the issuer's algorithm.
async fn find_issuer(client: &Client, endpoints: &[String]) -> Result<(Vec<Certificate>, Algorithm), Error> {
    for address in endpoints {
        if let Ok(status) = client.certificates_at(address).await
            && let Some(issuer) = status.certificates.iter().find(|certificate| certificate.name == "issuer")
        {
            return Ok((Certificate::all(&status.authorities), issuer.algorithm.parse().unwrap_or_default()));
        }
    }
    let cause = "no reachable member has an issuing certificate, so a token could not be exchanged for a certificate"
        .to_owned();
    Err(Error::Unsupported { endpoint: endpoints.join(","), cause })
}

fn checksum(token: &str, rest: &[u8]) -> [u8; 4] {
    crc32c::crc32c_append(crc32c::crc32c(token.as_bytes()), rest).to_be_bytes()
}

impl fmt::Display for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rest = Invitation { token: String::new(), ..self.clone() }.encode_to_vec();
        rest.extend(checksum(&self.token, &rest));
        write!(f, "{}.{}", self.token, URL_SAFE_NO_PAD.encode(rest))
    }
}

impl FromStr for Invitation {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Invitation, &'static str> {
        // Mail and chat programs wrap long lines.
        let text: String = text.split_whitespace().collect();
        let parse = || {
            let (token, rest) = text.split_once('.')?;
            let rest = URL_SAFE_NO_PAD.decode(rest).ok()?;
            let (rest, _) = rest.split_last_chunk().filter(|(rest, found)| **found == checksum(token, rest))?;
            let invitation = Invitation { token: token.to_owned(), ..Invitation::decode(rest).ok()? };
            // The name of the cluster and that of a node become parts of paths.
            let is_plain = |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
            let has_name = if invitation.is_for_node {
                is_plain(&invitation.name)
            } else {
                !invitation.name.contains(char::is_control)
            };
            (!invitation.endpoints.is_empty() && has_name && is_plain(&invitation.cluster)).then_some(invitation)
        };
        parse().ok_or("the token is truncated or mistyped, or is a token for the HTTP API; copy the whole token again")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_survives_wrapping_and_no_other_change() {
        let (_, token, _) = TokenRow::create("n4".to_owned(), Duration::from_secs(1));
        let invitation = Invitation { token, endpoints: vec!["a:1".to_owned()], ..Invitation::default() };
        let text = invitation.to_string();
        for at in 0..text.len() {
            let (start, end) = text.split_at(at);
            assert!(format!(" {start}\r\n{end}\n").parse() == Ok(invitation.clone()));
            assert!(start.parse::<Invitation>().is_err(), "{at} characters");
            let other = if end.starts_with('a') { 'b' } else { 'a' };
            assert!(format!("{start}{other}{}", &end[1..]).parse::<Invitation>().is_err(), "character {at}");
        }
    }
}

//! Connects to all nodes with a temporary client certificate, so that only the CA's key is needed.

use crate::connection::connect;
use crate::connection::globals::Globals;
use crate::failure::{Code, Failure};
use crate::output::print_stderr;
use client::{Client, Credentials, Error, MemberStatus};
use pki::{Authority, Certificate, LEAF_VALIDITY, Validity};
use std::time::Duration;
use transport::Renewal;

/// The lifetime of this command's temporary client certificate. A node rejects the certificate if
/// the clocks differ by more than this, so the command changes nothing if the clock is wrong.
const TEMPORARY_CERTIFICATE_LIFETIME: Duration = Duration::from_secs(3600);

const RETRY_HINT: &str = "the same command again when every member is running; if a node does not start, see \"A client or a stopped node\" in docs/operations/certificates.md";

/// The members of a cluster.
pub(super) struct Nodes {
    client: Client,
    members: Vec<Node>,
}

struct Node {
    id: u64,
    name: String,
    address: String,
}

impl Nodes {
    /// Discovers the members. Accepts nodes whose certificates were issued by any CA in `trusted`.
    pub(super) async fn find(trusted: &str, authority: &Authority, globals: &Globals) -> Result<Nodes, Failure> {
        let issued = authority.issue_client("ca", Validity::lasting(TEMPORARY_CERTIFICATE_LIFETIME));
        let issued = issued.map_err(|cause| Failure::other(cause.to_string()))?;
        let credentials = Credentials::from_pem(trusted, &issued.certificate_pem, &issued.key_pem);
        let credentials = credentials.map_err(|cause| Failure::other(cause.to_string()))?.accepting_expired();
        let client = connect::client_with(credentials, globals)?;
        let refused = |error: Error| {
            Failure::from(error)
                .with_next("check that the nodes are running, that the CA belongs to their cluster, and that this machine's clock is right")
        };
        let lines = client.cluster_status().await.map_err(refused)?;
        if let Some(Err(error)) = lines.first().filter(|line| line.member.is_none()).map(|line| &line.status) {
            return Err(refused(error.clone()));
        }
        let node = |MemberStatus { member, address, .. }| member.map(|it| Node { id: it.id, name: it.name, address });
        Ok(Nodes { client, members: lines.into_iter().filter_map(node).collect() })
    }

    /// Fails unless every member accepts certificate requests, because a member that misses a step
    /// of a rotation is locked out. Returns the CAs that the members trust.
    pub(super) async fn require_all(&self) -> Result<Vec<Certificate>, Failure> {
        let mut trusted = Vec::new();
        for Node { name, address, .. } in &self.members {
            let status = self.client.certificates_at(address).await.map_err(|error| {
                Failure::new(
                    Code::Unsafe,
                    format!("a rotation needs every member, and {name} cannot take part: {error}"),
                )
                .at(address)
                .with_next(format!("start or upgrade that node, or remove it: raftkv-cli member remove {name}"))
            })?;
            trusted.extend(Certificate::all(&status.authorities));
        }
        Ok(trusted)
    }

    /// Returns the requested lifetime, or else the lifetime of the nodes' current certificates.
    pub(super) async fn lifetime(&self, asked: Option<Duration>) -> Duration {
        for Node { address, .. } in self.members.iter().filter(|_| asked.is_none()) {
            if let Some(seconds) = self.client.certificates_at(address).await.ok().and_then(|status| status.lifetime) {
                return Duration::from_secs(seconds);
            }
        }
        asked.unwrap_or(LEAF_VALIDITY)
    }

    /// Applies the renewal to every member, and then fails if it failed on any member.
    pub(super) async fn apply(&self, renewal: &Renewal<'_>, done: &str) -> Result<(), Failure> {
        let mut failed = Vec::new();
        let mut is_certain = true;
        for Node { id, name, address } in &self.members {
            match self.client.apply_renewal(renewal, *id, address).await {
                Ok(()) => print_stderr(&format!("{name} {done}")),
                Err(error) => {
                    print_stderr(&format!("{name}: {error} (endpoint {address})"));
                    failed.push(&**name);
                    is_certain &= error.is_certainly_not_applied();
                }
            }
        }
        if failed.is_empty() {
            return Ok(());
        }
        let (code, verb) =
            if is_certain { (Code::Unavailable, "were not") } else { (Code::OutcomeUnknown, "may not have been") };
        Err(Failure::new(code, format!("the certificates {verb} updated on {}", failed.join(", ")))
            .with_next(RETRY_HINT))
    }
}

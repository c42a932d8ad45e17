//! Checks the tokens of clients. Unlike a certificate, a token means nothing without the state.

use super::{Api, Caller, Currency, Gate, GateHost, Intent, Operation, Permission, Principal, Refusal};
use crate::cluster::migration::{is_barred, login_needs_certificate};
use crate::serving::login::{self, Login};
use crate::serving::records;
use crate::serving::requests::removed;
use crate::serving::service::is_replaying;
use futures_util::stream::{FuturesUnordered, StreamExt};
use pki::token::{TokenRow, parse, record_of};
use protocol::proto::client::Member;
use storage::state::Revoked;

impl<H: GateHost> Gate<H> {
    /// Whether access control is enabled, as far as this node knows.
    #[must_use]
    pub fn is_guarded(&self) -> bool {
        self.host().state().is_guarded()
    }

    /// Whether a migration keeps a certificate with this common name from acting as that user.
    #[must_use]
    pub fn is_barred(&self, name: &str) -> bool {
        is_barred(&self.host().state().reader(), name)
    }

    /// Returns the client for which a member has forwarded a request, if the request names one. An empty name
    /// stands for a client without a name. Only a member can speak for somebody else.
    ///
    /// # Errors
    /// When the credential is malformed.
    pub fn on_behalf_of(&self, sender: Caller, user: Option<&str>, credential: &[u8]) -> Result<Caller, Refusal> {
        let is_member =
            matches!(sender.principal, Principal::Member(id) if self.host().members().view().members.contains_key(&id));
        let Some(user) = user.filter(|_| is_member) else { return Ok(sender) };
        Ok(Caller { source: sender.source, ..Caller::forwarded(Some(user).filter(|it| !it.is_empty()), credential)? })
    }

    /// Checks that a client without a certificate may use a password.
    ///
    /// # Errors
    /// When a migration from etcd has ruled that out, or the state cannot tell.
    pub async fn check_login_without_certificate(&self, operation: Operation) -> Result<(), Refusal> {
        self.prepare_for(operation).await?;
        let why = "a login needs a client certificate too, as it did in the etcd from which this cluster was migrated; \
                   api.insecure_allow_anonymous removes this requirement";
        let is_needed = login_needs_certificate(&self.host().state().reader().restrictions());
        if is_needed { Err(Refusal::Unauthenticated(why.to_owned())) } else { Ok(()) }
    }

    /// Returns the holder and the ID of a token from `raftkv-cli token create`.
    ///
    /// # Errors
    /// When the token is invalid, or cannot be checked without a leader.
    pub async fn bearer(&self, token: &str, operation: Operation) -> Result<(Principal, u64), Refusal> {
        let invalid = |why: &str| Refusal::Unauthenticated(why.to_owned());
        let malformed = "the Authorization header must be `Bearer TOKEN`, with a token from `raftkv-cli token create`";
        let (id, secret) = parse(token).ok_or_else(|| invalid(malformed))?;
        let name = record_of(id);
        let id = u64::from_str_radix(id, 16).expect("the ID of a token has twelve hexadecimal digits");
        let look_up = || async { records::list(self.host(), &name).await.map(|mut found| found.remove(&name)) };
        let prepared = self.prepare_for(operation).await;
        // Without a leader, a recovered state can still tell that a token is only for metrics.
        if is_replaying(self.host()) || self.host().is_removed() {
            prepared.clone()?;
        }
        let mut found = look_up().await?;
        if found.is_none() {
            prepared.clone()?;
            // Another member may have just created the token.
            self.make_current(Api::Http, Intent::Route(operation)).await?;
            found = look_up().await?;
        }
        let row = found.and_then(|found| serde_json::from_slice::<TokenRow>(&found).ok());
        let now_seconds = self.host().wall_clock_ms() / 1000;
        match (row.as_ref().and_then(TokenRow::as_metrics_token), row) {
            (Some(row), _) if row.accepts(secret, now_seconds) => Ok((Principal::Monitor(row.name.into()), id)),
            (None, Some(row)) if row.accepts(secret, now_seconds) => {
                prepared.map(|()| (Principal::User(row.name.into()), id))
            }
            _ => Err(invalid(&Revoked::Token.to_string())),
        }
    }

    /// Returns the login of a token that is valid at `at_ms`, or else at the time that
    /// `clock_of` reads from another member. Returns `None` while access control is disabled, because logins are
    /// then ignored.
    ///
    /// A token expires by the clock of its issuer, which may be behind this node's clock. Its holder gains
    /// nothing if any member's clock is enough, because it could send its requests to that member.
    ///
    /// # Errors
    /// When the token is invalid, or cannot be checked now.
    pub async fn login<F: Future<Output = Option<u64>>>(
        &self,
        token: &str,
        operation: Operation,
        at_ms: u64,
        clock_of: impl Fn(Member) -> F,
    ) -> Result<Option<Login>, Refusal> {
        let state = self.host().state();
        let valid_at = |at_ms| login::verify(&state.reader().access(), token, at_ms).filter(|_| state.is_guarded());
        self.prepare_for(operation).await?;
        let mut login = valid_at(at_ms);
        if login.is_none() {
            // The member that has issued the token may be ahead of this member.
            self.settle().await?;
            login = valid_at(at_ms);
        }
        if login.is_none() && valid_at(0).is_some() {
            let view = self.host().members().view();
            let others = view.members.values().filter(|member| member.id != self.host().members().own().0);
            let mut clocks: FuturesUnordered<F> = others.cloned().map(clock_of).collect();
            while login.is_none()
                && let Some(now_ms) = clocks.next().await
            {
                login = now_ms.and_then(valid_at);
            }
        }
        if login.is_none() && state.is_guarded() { Err(Refusal::InvalidLogin) } else { Ok(login) }
    }

    /// Waits until the state is current enough to judge a token for this operation.
    async fn prepare_for(&self, operation: Operation) -> Result<(), Refusal> {
        let row = Intent::Route(operation).row();
        match is_replaying(self.host()) {
            _ if self.host().is_removed() => Err(removed(self.host().members().own()).into()),
            // Monitoring must work during an outage, even with the tokens of an earlier state.
            true if row.permission == Permission::Monitor => self.settle().await,
            false if row.state == Currency::Recent => self.settle().await,
            false if !self.needs_leader(Api::Http, &row) => Ok(()),
            true | false => self.make_current(Api::Http, Intent::Route(operation)).await,
        }
    }
}

//! What a node derives from the notes of a migration (`crates/protocol/src/migration/notes.rs`), and its
//! decision that etcd has stopped.

use prost::Message;
use protocol::migration::notes;
use protocol::proto::client::Member;
use protocol::proto::control::{Source, SourceMember};
use std::time::Duration;
use storage::state::{Engine, Restrictions, StateReader};

/// How long a member of etcd must refuse connections. A service manager restarts a crashed process
/// sooner.
const STOPPED_AFTER: Duration = Duration::from_secs(5);

/// Describes the etcd cluster of the latest migration.
#[must_use]
pub fn source(restrictions: &Restrictions) -> Option<Source> {
    Source::decode(restrictions.notes.get(notes::SOURCE.as_bytes())?.clone()).ok()
}

/// Returns the client URLs that a member has taken over from etcd. They belong to its machine and not to its ID,
/// so they outlast a restore or a replacement there, but a copy elsewhere does not advertise them.
///
/// A replacement runs beside the old member, on another client port. So does a trial copy, but only the replacement
/// can have the port of the URLs among its `api_ports`.
#[must_use]
pub fn inherited_urls(source: &Source, member: &Member, api_ports: &[u16]) -> Option<Vec<String>> {
    let split = |address: &str| {
        address.trim_end_matches('/').rsplit_once(':').map(|(host, port)| (host.to_owned(), port.parse().ok()))
    };
    let host = |address: &str| split(address).map(|(host, _)| host);
    let is_served = |url: &String| split(url).and_then(|(_, port)| port).is_some_and(|port| api_ports.contains(&port));
    let successors = || source.members.iter().filter_map(|it| it.successor.as_ref());
    let found = successors().find(|it| it.client_address == member.client_address).or_else(|| {
        successors()
            .find(|it| host(&it.client_address) == host(&member.client_address) && it.client_urls.iter().any(is_served))
    });
    Some(found?.client_urls.clone())
}

/// Whether a certificate must not act as this user through its common name.
#[must_use]
pub fn is_barred<E: Engine>(reader: &StateReader<E>, user: &str) -> bool {
    // The notes are published before access control is, so they must be read afterwards.
    reader.is_guarded() && {
        let notes = &reader.restrictions().notes;
        !notes.is_empty() && notes.contains_key([notes::BARRED, user].concat().as_bytes())
    }
}

/// Whether a login with a password also needs a client certificate.
#[must_use]
pub fn login_needs_certificate(restrictions: &Restrictions) -> bool {
    restrictions.notes.contains_key(notes::LOGIN_NEEDS_CERTIFICATE.as_bytes())
}

/// The result of connecting to the peer port of a member of etcd.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Probe {
    /// The member accepts connections.
    Open,
    /// The connection was refused.
    Refused,
    /// There was no response, or another error.
    Unknown,
}

/// Decides from probes whether etcd can still renew leases.
///
/// A refusal counts only at a port that this node has seen open. Otherwise a firewall, or an address
/// such as `localhost`, would make a running member look stopped.
#[derive(Debug, Default)]
pub struct EtcdLiveness {
    members: Vec<MemberLiveness>,
}

#[derive(Debug, Default)]
struct MemberLiveness {
    addresses: Vec<String>,
    was_open: bool,
    was_refused: bool,
    refused_since: Option<Duration>,
}

/// What the probes have shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Liveness {
    /// No member is seen running, and most voters have stopped, so etcd cannot have a leader.
    Stopped,
    /// A member that had stopped is running again.
    Restarted,
    /// Neither is known.
    Unchanged,
}

impl EtcdLiveness {
    /// Accepts one probe of each member. `now` is the time since any fixed instant.
    pub fn assess(&mut self, probes: &[(&SourceMember, Probe)], now: Duration) -> Liveness {
        self.members.resize_with(probes.len(), MemberLiveness::default);
        let mut stopped_voters = 0;
        let mut has_restarted = false;
        for (known, (member, probe)) in self.members.iter_mut().zip(probes) {
            if known.addresses != member.peer_addresses {
                *known = MemberLiveness { addresses: member.peer_addresses.clone(), ..MemberLiveness::default() };
            }
            known.was_open |= *probe == Probe::Open;
            known.refused_since =
                (*probe == Probe::Refused && known.was_open).then(|| known.refused_since.unwrap_or(now));
            known.was_refused |= known.refused_since.is_some();
            has_restarted |= known.was_refused && *probe == Probe::Open;
            let has_stopped = known.refused_since.is_some_and(|since| now >= since + STOPPED_AFTER);
            stopped_voters += usize::from(has_stopped && !member.is_learner);
        }
        let voters = probes.iter().filter(|(member, _)| !member.is_learner).count();
        if has_restarted {
            Liveness::Restarted
        } else if stopped_voters * 2 > voters && probes.iter().all(|(_, probe)| *probe != Probe::Open) {
            Liveness::Stopped
        } else {
            Liveness::Unchanged
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Liveness::{Restarted, Stopped, Unchanged};
    use super::Probe::{Open, Refused, Unknown};
    use super::*;

    /// Returns the verdict after these rounds, which are three seconds apart.
    fn verdict(rounds: &[[Probe; 3]]) -> Liveness {
        let member = SourceMember::default();
        let mut liveness = EtcdLiveness::default();
        let rounds = (0..).step_by(3).map(Duration::from_secs).zip(rounds);
        rounds.fold(Unchanged, |_, (now, probes)| liveness.assess(&probes.map(|probe| (&member, probe)), now))
    }

    #[test]
    fn urls_stay_with_the_machine_but_not_with_a_copy() {
        let urls = vec!["https://etcd1.test:2379".to_owned()];
        let successor = protocol::proto::control::Successor {
            id: 1,
            client_address: "10.0.0.1:7420".to_owned(),
            client_urls: urls.clone(),
        };
        let source = Source {
            members: vec![SourceMember { successor: Some(successor), ..SourceMember::default() }],
            ..Source::default()
        };
        for (address, port, inherits) in [
            ("10.0.0.1:7420", 2379, true),
            ("10.0.0.1:7430", 2379, true),
            ("10.0.0.1:7430", 2479, false),
            ("10.0.0.2:7420", 2379, false),
        ] {
            let member = Member { id: 4, client_address: address.to_owned(), ..Member::default() };
            assert_eq!(inherited_urls(&source, &member, &[port]), inherits.then(|| urls.clone()), "{address} {port}");
        }
    }

    #[test]
    fn etcd_has_stopped_once_most_ports_that_were_open_stay_closed() {
        let stopped = [Refused, Refused, Unknown];
        assert_eq!(verdict(&[[Open; 3], stopped, stopped, stopped]), Stopped);
        assert_eq!(verdict(&[[Open; 3], stopped, stopped]), Unchanged, "a service manager may still restart it");
        assert_eq!(verdict(&[[Open; 3], stopped, [Open; 3]]), Restarted);
        assert_eq!(verdict(&[[Open; 3], stopped, [Open; 3], stopped]), Unchanged);
        assert_eq!(verdict(&[[Refused; 3]; 4]), Unchanged, "a firewall may refuse the connections");
        for rest in [[Refused, Refused, Open], [Refused, Unknown, Unknown]] {
            assert_eq!(verdict(&[[Open; 3], rest, rest, rest]), Unchanged, "{rest:?}");
        }
    }
}

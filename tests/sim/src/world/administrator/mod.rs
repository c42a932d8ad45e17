//! An administrator who migrates from etcd, raises and disarms alarms, and revokes certificates.

mod etcd;
mod migration;

use crate::commands::{GENERATORS, Generator};
use crate::environment::random::Random;
use crate::model::Model;
use crate::settings::Settings;
use crate::world::{Event, Phase, World};
use etcd::Etcd;
use protocol::proto::client::ErrorCode;
use protocol::proto::control as wire;
use protocol::proto::control::request::Kind;
use raft::LogIndex;
use replica::gate::{Api, Caller, Intent};
use replica::maintenance::Maintainer;
use replica::serving::control;
use std::time::Duration;
use storage::state::Outcome;

/// The pause between two requests during a migration, and at other times.
const MIGRATION_PAUSE: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(500));
const PAUSE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(2));

/// Draws the administrator's requests.
pub(crate) struct Administrator {
    random: Random,
    etcd: Etcd,
    /// Whether new alarms may be raised, which ends with the faults.
    may_raise: bool,
}

impl Administrator {
    pub(crate) fn new(settings: &Settings, mut random: Random) -> Administrator {
        Administrator { etcd: Etcd::new(settings.keys, random.fork()), random, may_raise: true }
    }

    fn draw(&mut self, model: &Model) -> Option<Kind> {
        GENERATORS.iter().find_map(|generator| match generator {
            Generator::Administrator(draw) => draw(self, model),
            Generator::Client(..) | Generator::Leader => None,
        })
    }

    pub(crate) fn alarm(&mut self, model: &Model) -> Option<Kind> {
        let alarm = wire::Alarm { member: self.random.between(1, 2), kind: *self.random.pick(&[1, 2]) };
        match (model.restrictions.alarms.first(), self.random.below(100)) {
            (Some(active), choice) if choice < 60 || !self.may_raise => {
                Some(Kind::DisarmAlarm(wire::Alarm { member: active.member, kind: active.kind as i32 }))
            }
            (Some(_), _) | (None, 0..=14) if self.may_raise => Some(Kind::RaiseAlarm(alarm)),
            (_, 15..=24) => Some(Kind::DisarmAlarm(alarm)),
            _ => None,
        }
    }

    pub(crate) fn purge(&mut self, _: &Model) -> Option<Kind> {
        self.random.chance(300).then_some(Kind::ForgetResponses(wire::Empty {}))
    }

    pub(crate) fn revocation(&mut self, _: &Model) -> Option<Kind> {
        let subject = format!("user/client-{}", self.random.below(8));
        Some(Kind::Revoke(wire::Revocation { subject, time: self.random.below(100) }))
    }
}

impl World {
    /// Whether the clients must wait, because a migration can claim only an empty state.
    pub(crate) fn awaits_migration(&self) -> bool {
        self.settings.migrates && self.checks.model().restrictions.migration.is_none()
    }

    /// Sends one request, usually to the leader, without waiting for the response.
    pub(crate) fn administer(&mut self) {
        if !self.has_clients() {
            return;
        }
        let model = self.checks.model();
        let is_migrating = self.awaits_migration() || model.restrictions.is_migrating();
        self.administrator.may_raise = self.phase == Phase::Faulty;
        let request = if self.awaits_migration() {
            self.administrator.claim()
        } else {
            self.administrator.draw(model).expect("a revocation is always possible")
        };
        let any = self.random.index(self.nodes.len());
        let node = self.leader().filter(|_| self.random.chance(900)).unwrap_or(any);
        self.trace_line(format_args!("administrator: asks node {}: {request:?}", node + 1));
        self.spawn(node, |this| async move {
            let caller = Caller { api: Api::Maintenance, ..Caller::local() };
            let Ok(ticket) = this.gate().enter(caller, Intent::Control(&request)).await else { return };
            match control::execute(this.service(), &ticket.permissions(), &request).await {
                Ok(reply) => this.host().in_world(move |world, _| check_reply(world.checks.model(), &reply)),
                Err(error) => assert!(
                    matches!(error.code(), ErrorCode::Unavailable | ErrorCode::NoSpace),
                    "a valid request was rejected: {request:?}: {error:?}"
                ),
            }
        });
        let (least, most) = if is_migrating { MIGRATION_PAUSE } else { PAUSE };
        self.schedule.after(self.random.duration(least, most), Event::Administer);
    }
}

fn check_reply(model: &Model, reply: &wire::Reply) {
    let has_succeeded = |outcome| {
        matches!(
            outcome,
            &Outcome::AlarmSet | &Outcome::CertificatesRevoked | &Outcome::Migrated | &Outcome::HistoryMaintained
        )
    };
    let succeeded = model.done_at(LogIndex(reply.index)).any(|done| has_succeeded(&done.outcome));
    assert_eq!(reply.succeeded, succeeded, "the administrator's response differs from the log: {reply:?}");
}

//! Reports the use of the shared limits and of the quotas.

use crate::service::local_node::LocalNode;
use protocol::proto::control::{Quota, QuotaKind, Quotas};
use protocol::proto::operations::Shortage;
use protocol::settings::Setting;
use protocol::sharing::{Holder, Kind, Ledger, Resource, largest_holder};
use storage::payload::{Owner, QuotaKind as StoredKind};
use storage::state::{LEASES_MAX, Owners};

/// The verdict warns when this percentage of a limit is in use, which leaves time to find a leak.
const WARNING_PERCENT: u64 = 80;

/// How much of a shared limit is in use.
#[derive(Default)]
pub(crate) struct LimitUse {
    /// The label in the metrics.
    pub(crate) name: &'static str,
    /// `None` if a full limit is no sign of a leak.
    description: Option<&'static str>,
    pub(crate) limit: u64,
    pub(crate) used: u64,
    /// The largest holder and its count, if the use is high enough for a warning.
    pub(crate) largest: Option<(Holder, u64)>,
    /// Not counted for the limits of the whole cluster.
    pub(crate) refusals: Option<u64>,
}

impl LimitUse {
    fn of_resource(ledger: &Ledger, resource: Resource) -> LimitUse {
        let [used, limit] = [ledger.used(resource), ledger.limit(resource)].map(|amount| amount as u64);
        let largest = is_near(used, limit).then(|| ledger.largest_holder(resource)).flatten();
        let description = (resource.kind() != Kind::Brief).then(|| resource.description());
        LimitUse {
            name: resource.label(),
            description,
            limit,
            used,
            largest,
            refusals: Some(ledger.refusals(resource)),
        }
    }

    fn of_owners(name: &'static str, owners: &Owners, limit: u64) -> LimitUse {
        let holder = |it: &Owner| Holder::new((!it.name.is_empty()).then(|| it.name.clone()), it.address, it.port);
        let groups = owners.groups().map(|(group, held)| (holder(group), held));
        let largest = is_near(owners.total(), limit).then(|| largest_holder(groups)).flatten();
        LimitUse { name, description: Some(name), limit, used: owners.total(), largest, refusals: None }
    }

    /// Returns the warning for the verdict, if there is one.
    pub(crate) fn shortage(self) -> Option<Shortage> {
        let LimitUse { description, limit, used, largest, .. } = self;
        let (holder, held) = largest.map_or((None, 0), |(holder, held)| (Some(holder.to_string()), held));
        let description = description.filter(|_| used > 0 && is_near(used, limit))?.to_owned();
        Some(Shortage { description, limit, used, holder, held })
    }
}

fn is_near(used: u64, limit: u64) -> bool {
    used * 100 >= limit * WARNING_PERCENT
}

impl LocalNode {
    /// Returns the use of the shared limits. Only a leader includes the limits of the whole cluster, so that
    /// each shortage is reported once.
    pub(crate) fn limit_uses(&self, leads: bool) -> Vec<LimitUse> {
        let slots =
            Resource::ALL.into_iter().filter(|it| matches!(it.kind(), Kind::Lasting | Kind::Calls | Kind::Brief));
        let mut uses: Vec<_> = slots.map(|resource| LimitUse::of_resource(&self.ledger, resource)).collect();
        if leads {
            let values = self.settings.values();
            let limit = self.memory.capacity(None).keys_with_ttl_max.min(LEASES_MAX.into());
            let keys = LimitUse { name: "keys_with_ttl", description: Some("keys with a TTL"), ..LimitUse::default() };
            self.shared.reader().with_usage(|usage| {
                uses.push(LimitUse::of_owners("leases", &usage.leases, values.of(Setting::LeasesMax)));
                uses.push(LimitUse { limit, used: usage.keys_with_ttl(), ..keys });
                uses.push(LimitUse::of_owners("sessions", &usage.sessions, values.of(Setting::SessionsMax)));
            });
        }
        uses
    }

    /// Lists all quotas with their use.
    pub(crate) fn quotas(&self) -> Quotas {
        let stored = self.shared.with_settings(|settings| settings.quotas.clone());
        let reader = self.shared.reader();
        let describe = |(StoredKind(number), subject, max): (_, &bytes::Bytes, _)| {
            let name = String::from_utf8_lossy(subject);
            let size = || reader.with_usage(|usage| usage.prefixes.size(subject)).unwrap_or_default();
            let user = || self.ledger.open(&Holder::new(Some(name.as_ref().into()), None, None));
            let used = match QuotaKind::try_from(i32::from(number)).unwrap_or_default() {
                QuotaKind::Bytes => Some(size().bytes.cast_unsigned()),
                QuotaKind::Keys => Some(size().keys.cast_unsigned()),
                QuotaKind::Leases => Some(reader.with_usage(|usage| usage.leases.held_by(&name))),
                QuotaKind::Watches => Some(user().held(Resource::Watches) as u64),
                QuotaKind::Connections => Some(user().held(Resource::Connections) as u64),
                QuotaKind::Rate | QuotaKind::Unknown => None,
            };
            Quota { kind: number.into(), subject: subject.clone(), max: Some(max), used }
        };
        Quotas { quotas: stored.iter().map(describe).collect() }
    }
}

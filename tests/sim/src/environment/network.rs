//! The network between nodes, and between clients and nodes. Whether and when a message arrives is
//! decided when the message is sent.
//!
//! Each direction of a link can be cut by several faults at once, and works when none of them cuts
//! it. A message is lost if its link is cut while it travels. A few messages are delayed for a long
//! time. These late messages arrive regardless of what has happened to the link, the sender and the
//! receiver. They resemble messages from an earlier run of a process. Once the network is healed,
//! the remaining late messages are lost. Otherwise a former leader's delayed heartbeats could keep
//! arriving for minutes and prevent an election. Dropping them is justified because the cluster
//! only has to make progress on a network that works again.

use crate::environment::random::Random;
use crate::environment::schedule::Time;
use std::time::Duration;

/// The network's behaviour in one run.
#[derive(Debug, Clone)]
pub struct NetworkSettings {
    /// Lost messages per thousand.
    pub loss: u64,
    /// Duplicated messages per thousand.
    pub duplicates: u64,
    /// Very late messages per thousand.
    pub late: u64,
    /// The maximum delay of a late message.
    pub late_max: Duration,
    /// The usual delay.
    pub delay: (Duration, Duration),
    /// Whether messages between peers are encoded and decoded.
    pub encoded: bool,
}

/// One copy of a message in transit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Copy {
    pub(crate) delay: Duration,
    /// Whether the message arrives even if the link is cut meanwhile.
    pub(crate) late: bool,
}

/// The fate of one message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Delivery {
    /// The link is cut.
    Cut,
    /// The message is lost in transit.
    Lost,
    /// The message arrives once.
    Sent(Copy),
    /// The message arrives twice.
    Twice(Copy, Copy),
}

/// The simulated network, which decides the delay and the fate of each message. Nodes and clients
/// are indexed separately, starting at zero.
#[derive(Debug)]
pub(crate) struct Network {
    pub(crate) settings: NetworkSettings,
    random: Random,
    nodes: usize,
    /// How many faults cut the link from one node to another.
    links: Vec<u32>,
    /// How many faults cut the link between a client and a node.
    client_links: Vec<u32>,
    /// When the last message on each link arrives.
    latest: Vec<Time>,
    healed: bool,
}

impl Network {
    pub(crate) fn new(settings: NetworkSettings, random: Random, nodes: usize, clients: usize) -> Network {
        let pairs = nodes * nodes;
        Network {
            settings,
            random,
            nodes,
            links: vec![0; pairs],
            client_links: vec![0; nodes * clients],
            latest: vec![Time::START; pairs],
            healed: false,
        }
    }

    pub(crate) fn delivery(&mut self, from: usize, to: usize) -> Delivery {
        if self.is_cut(from, to) {
            return Delivery::Cut;
        }
        if self.settings.loss > 0 && self.random.chance(self.settings.loss) {
            return Delivery::Lost;
        }
        let first = self.copy();
        if self.settings.duplicates > 0 && self.random.chance(self.settings.duplicates) {
            return Delivery::Twice(first, self.copy());
        }
        Delivery::Sent(first)
    }

    /// Records an arrival at `at`, and returns whether it overtakes an earlier message.
    pub(crate) fn overtakes(&mut self, from: usize, to: usize, at: Time) -> bool {
        let latest = &mut self.latest[from * self.nodes + to];
        let overtakes = at < *latest;
        *latest = at.max(*latest);
        overtakes
    }

    /// Whether a message that is due now arrives.
    pub(crate) fn arrives(&self, from: usize, to: usize, late: bool) -> bool {
        if late { !self.healed } else { !self.is_cut(from, to) }
    }

    /// The delay of a message between a client and a node; `None` if it is lost.
    pub(crate) fn client_delay(&mut self, client: usize, node: usize) -> Option<Duration> {
        if self.is_client_cut(client, node) {
            return None;
        }
        let (low, high) = self.settings.delay;
        Some(self.random.latency(low, high))
    }

    pub(crate) fn is_cut(&self, from: usize, to: usize) -> bool {
        self.links[from * self.nodes + to] > 0
    }

    pub(crate) fn is_client_cut(&self, client: usize, node: usize) -> bool {
        self.client_links[client * self.nodes + node] > 0
    }

    /// Whether any link between nodes is cut.
    pub(crate) fn is_partitioned(&self) -> bool {
        self.links.iter().any(|cuts| *cuts > 0)
    }

    /// How many nodes `node` can communicate with in both directions, itself included.
    pub(crate) fn reachable(&self, node: usize) -> usize {
        (0..self.nodes).filter(|other| !self.is_cut(node, *other) && !self.is_cut(*other, node)).count()
    }

    /// Cuts links, given as sender and receiver.
    pub(crate) fn cut(&mut self, links: &[(usize, usize)]) {
        for (from, to) in links {
            self.links[from * self.nodes + to] += 1;
        }
    }

    /// Undoes [`Network::cut`].
    pub(crate) fn restore(&mut self, links: &[(usize, usize)]) {
        for (from, to) in links {
            let cuts = &mut self.links[from * self.nodes + to];
            *cuts = cuts.saturating_sub(1);
        }
    }

    /// Cuts links between clients and nodes.
    pub(crate) fn cut_clients(&mut self, links: &[(usize, usize)]) {
        for (client, node) in links {
            self.client_links[client * self.nodes + node] += 1;
        }
    }

    /// Undoes [`Network::cut_clients`].
    pub(crate) fn restore_clients(&mut self, links: &[(usize, usize)]) {
        for (client, node) in links {
            let cuts = &mut self.client_links[client * self.nodes + node];
            *cuts = cuts.saturating_sub(1);
        }
    }

    /// Makes the network reliable from here on.
    pub(crate) fn heal(&mut self) {
        self.healed = true;
        self.links.fill(0);
        self.client_links.fill(0);
        (self.settings.loss, self.settings.duplicates, self.settings.late) = (0, 0, 0);
    }

    fn copy(&mut self) -> Copy {
        let (low, high) = self.settings.delay;
        let late = self.settings.late > 0 && self.random.chance(self.settings.late);
        let high = if late { self.settings.late_max } else { high };
        let delay = if late { self.random.duration(low, high) } else { self.random.latency(low, high) };
        Copy { delay, late }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn network() -> Network {
        let settings = NetworkSettings {
            loss: 0,
            duplicates: 0,
            late: 0,
            late_max: Duration::ZERO,
            delay: (Duration::ZERO, Duration::from_millis(1)),
            encoded: false,
        };
        Network::new(settings, Random::new(1), 3, 1)
    }

    #[test]
    fn late_messages_arrive_over_links_that_are_cut_and_no_more_once_all_is_healed() {
        let mut network = network();
        network.cut(&[(0, 1)]);
        assert!(network.arrives(0, 1, true) && !network.arrives(0, 1, false) && network.arrives(1, 0, false));
        network.heal();
        assert!(!network.arrives(0, 1, true) && network.arrives(0, 1, false));
    }

    #[test]
    fn a_link_works_once_every_fault_that_cuts_it_is_over() {
        let mut network = network();
        network.cut(&[(0, 1), (1, 0)]);
        network.cut(&[(0, 1)]);
        assert_eq!((network.is_cut(0, 1), network.is_cut(1, 0), network.reachable(0)), (true, true, 2));
        network.restore(&[(0, 1), (1, 0)]);
        assert_eq!((network.delivery(0, 1), network.is_cut(1, 0), network.reachable(0)), (Delivery::Cut, false, 2));
        network.restore(&[(0, 1)]);
        assert!(matches!(network.delivery(0, 1), Delivery::Sent(_)) && !network.is_partitioned());
    }
}

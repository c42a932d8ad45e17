//! Explores all states breadth first. Each state of a machine is stored once, and each step of a
//! machine is computed once.

#![expect(clippy::print_stdout, reason = "a long exploration reports its progress")]

use super::machine::{Input, Machine, Mail};
use super::world::{Bounds, History, Seen, World, check, inputs};
use raftkv_raft::{MemberRole, Membership, MembershipChange, NodeId};
use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};

/// Statistics of an exploration.
#[derive(Debug)]
pub(crate) struct Explored {
    pub(crate) states: u64,
    pub(crate) transitions: u64,
    /// The length of the longest of all shortest paths to a state.
    pub(crate) depth: u32,
    /// Different states of one node with its disk.
    pub(crate) machines: usize,
    pub(crate) seen: Seen,
}

impl Explored {
    /// Panics unless all of these events occurred.
    pub(crate) fn requires(&self, what: &[&str]) {
        for what in what {
            assert!(self.seen.contains_key(what), "it never came about: {what}; {self:?}");
        }
    }
}

/// The shortest path to a broken rule.
#[derive(Debug)]
pub(crate) struct Counterexample {
    pub(crate) rule: String,
    pub(crate) steps: Vec<String>,
}

impl fmt::Display for Counterexample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.rule)?;
        self.steps.iter().enumerate().try_for_each(|(number, step)| writeln!(f, "{:>4}  {step}", number + 1))
    }
}

/// Machine states and messages by number, and the result of each step.
#[derive(Default)]
struct Tables {
    machines: Vec<Machine>,
    by_print: HashMap<u128, u32>,
    messages: Vec<Mail>,
    by_message: HashMap<Mail, u32>,
    inputs: Vec<Input>,
    by_input: HashMap<Input, u32>,
    /// The input that is a message (second) of a sender (first).
    deliveries: HashMap<(u8, u32), u32>,
    /// By machine and input: the machine's next state, and the messages that it sends, as (to,
    /// message).
    steps: HashMap<(u32, u32), Step>,
}

/// A machine's next state, and the messages that it sends, as (to, message).
type Step = (u32, Vec<(u8, u32)>);

impl Tables {
    fn machine(&mut self, machine: Machine, bounds: &Bounds) -> u32 {
        let print = fingerprint(&machine.print(bounds.reads > 0));
        *self.by_print.entry(print).or_insert_with(|| {
            self.machines.push(machine);
            u32::try_from(self.machines.len() - 1).unwrap()
        })
    }

    fn message(&mut self, message: Mail) -> u32 {
        *self.by_message.entry(message.clone()).or_insert_with(|| {
            self.messages.push(message);
            u32::try_from(self.messages.len() - 1).unwrap()
        })
    }

    fn input(&mut self, input: Input) -> u32 {
        *self.by_input.entry(input.clone()).or_insert_with(|| {
            self.inputs.push(input);
            u32::try_from(self.inputs.len() - 1).unwrap()
        })
    }

    fn delivery(&mut self, from: u8, message: u32) -> u32 {
        if let Some(known) = self.deliveries.get(&(from, message)) {
            return *known;
        }
        let input = Input::Receive(NodeId(u64::from(from)), self.messages[message as usize].clone());
        let input = self.input(input);
        self.deliveries.insert((from, message), input);
        input
    }

    fn step(&mut self, machine: u32, input: u32, bounds: &Bounds) -> Step {
        let key = (machine, input);
        if let Some(known) = self.steps.get(&key) {
            return known.clone();
        }
        let before = &self.machines[machine as usize];
        let (next, sent) = before.after(&self.inputs[input as usize], bounds.disk);
        let sent: Vec<(u8, u32)> =
            sent.into_iter().map(|(to, message)| (u8::try_from(to.0).unwrap(), self.message(message))).collect();
        let next = self.machine(next, bounds);
        self.steps.insert(key, (next, sent.clone()));
        (next, sent)
    }
}

/// Collects the bytes of a value. Hashing them at once is much faster than field by field.
struct Collected(Vec<u8>);

impl Hasher for Collected {
    fn write(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    fn finish(&self) -> u64 {
        unreachable!("only the bytes are used")
    }
}

fn fingerprint(value: &impl Hash) -> u128 {
    let mut bytes = Collected(Vec::with_capacity(512));
    value.hash(&mut bytes);
    let half = |salt: u64| {
        let mut hasher = DefaultHasher::new();
        salt.hash(&mut hasher);
        hasher.write(&bytes.0);
        u128::from(hasher.finish())
    };
    half(1) << 64 | half(2)
}

/// Explores every state within the bounds.
pub(crate) fn explore(bounds: Bounds) -> Result<Explored, Counterexample> {
    let mut voters = Membership::new((1..=bounds.voters).map(NodeId));
    if bounds.has_learner {
        let change = MembershipChange { roles: vec![(NodeId(3), MemberRole::Learner)], context: None };
        voters = voters.changed(&change).unwrap();
    }
    let mut tables = Tables::default();
    let machines = [1, 2, 3].map(|id| tables.machine(Machine::new(NodeId(id), &voters, &bounds), &bounds));
    let start = World {
        machines,
        mail: Vec::new(),
        timeouts: bounds.timeouts,
        heartbeats: bounds.heartbeats,
        proposals: bounds.proposals,
        crashes: bounds.crashes,
        duplicates: bounds.duplicates,
        reads: bounds.reads,
        transfers: bounds.transfers,
        losses: bounds.losses,
        changed: false,
        history: History::default(),
    };
    let mut explorer = Explorer {
        bounds,
        tables,
        ways: HashMap::from([(fingerprint(&start), (0, 0, 0))]),
        frontier: VecDeque::from([(start, 0)]),
        explored: Explored { states: 1, transitions: 0, depth: 0, machines: 0, seen: Seen::new() },
    };
    while let Some((world, depth)) = explorer.frontier.pop_front() {
        explorer.go_on(&world, depth)?;
        if std::env::var_os("MODEL_PROGRESS").is_some() && explorer.explored.transitions % 1_000_000 < 10 {
            println!("  {} states, {} wait, depth {depth}", explorer.explored.states, explorer.frontier.len());
        }
    }
    explorer.explored.machines = explorer.tables.machines.len();
    Ok(explorer.explored)
}

struct Explorer {
    bounds: Bounds,
    tables: Tables,
    /// The first path to each state: the previous state, the node, and its input.
    ways: HashMap<u128, (u128, u8, u32)>,
    frontier: VecDeque<(World, u32)>,
    explored: Explored,
}

impl Explorer {
    fn go_on(&mut self, world: &World, depth: u32) -> Result<(), Counterexample> {
        let from = fingerprint(world);
        for (place, (sender, receiver, message)) in world.mail.iter().copied().enumerate() {
            let input = self.tables.delivery(sender, message);
            let mut next = world.clone();
            next.mail.remove(place);
            self.happen(from, next, receiver, input, depth)?;
            if world.duplicates > 0 {
                let next = World { duplicates: world.duplicates - 1, ..world.clone() };
                self.happen(from, next, receiver, input, depth)?;
            }
        }
        for id in 1..=3 {
            let machine = &self.tables.machines[world.machines[id - 1] as usize];
            for input in inputs(world, machine, &self.bounds) {
                let mut next = world.clone();
                match &input {
                    Input::Timeout => next.timeouts -= 1,
                    Input::Heartbeat => next.heartbeats -= 1,
                    Input::Propose => next.proposals -= 1,
                    Input::Change(_) => next.changed = true,
                    Input::Crash(_) => next.crashes -= 1,
                    Input::Transfer => next.transfers -= 1,
                    Input::LoseDisk => next.losses -= 1,
                    Input::Read(token) => {
                        next.reads -= 1;
                        next.history.begin_read(*token);
                    }
                    Input::Receive(..) | Input::Written => {}
                }
                let input = self.tables.input(input);
                self.happen(from, next, u8::try_from(id).unwrap(), input, depth)?;
            }
        }
        Ok(())
    }

    fn happen(&mut self, from: u128, mut next: World, id: u8, input: u32, depth: u32) -> Result<(), Counterexample> {
        self.explored.transitions += 1;
        let place = usize::from(id - 1);
        let before = next.machines[place];
        let stepped =
            std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| self.tables.step(before, input, &self.bounds)));
        let Ok((after, sent)) = stepped else {
            return Err(self.counterexample(
                "an assertion of the core or the machine failed".to_owned(),
                from,
                id,
                input,
            ));
        };
        next.machines[place] = after;
        for (to, message) in &sent {
            // Promises have links of their own, or each would displace the append before it. Their sender does not matter.
            let is_promise = matches!(self.tables.messages[*message as usize], Mail::Promise(_));
            next.send((if is_promise { 0 } else { id }, *to, *message), self.bounds.link);
        }
        let seen = &mut self.explored.seen;
        let (was, machine) = (&self.tables.machines[before as usize], &self.tables.machines[after as usize]);
        if let Input::Crash(_) = self.tables.inputs[input as usize] {
            if was.status().vote.is_some() {
                *seen.entry("crashed after a vote").or_default() += 1;
            }
            if was.writes_under_way() > 0 {
                *seen.entry("crashed with a write under way").or_default() += 1;
            }
        }
        let sent: Vec<(NodeId, Mail)> = sent
            .iter()
            .map(|(to, message)| (NodeId(u64::from(*to)), self.tables.messages[*message as usize].clone()))
            .collect();
        if let Err(rule) = next.history.take_in(was, machine, &sent, seen) {
            return Err(self.counterexample(rule, from, id, input));
        }
        // Most transitions lead to a state that has been checked before.
        let Entry::Vacant(way) = self.ways.entry(fingerprint(&next)) else { return Ok(()) };
        way.insert((from, id, input));
        let machines = next.machines.map(|machine| &self.tables.machines[machine as usize]);
        if let Err(rule) = check(machines, &next.history, seen) {
            return Err(self.counterexample(rule, from, id, input));
        }
        self.explored.states += 1;
        self.explored.depth = self.explored.depth.max(depth + 1);
        self.frontier.push_back((next, depth + 1));
        Ok(())
    }

    fn counterexample(&self, rule: String, from: u128, id: u8, input: u32) -> Counterexample {
        let describe_step =
            |id: u8, input: u32| format!("node {id}: {}", describe(&self.tables.inputs[input as usize]));
        let mut steps = vec![describe_step(id, input)];
        let mut at = from;
        while let Some((before, id, input)) = self.ways.get(&at).filter(|(_, id, _)| *id != 0) {
            steps.push(describe_step(*id, *input));
            at = *before;
        }
        steps.reverse();
        Counterexample { rule, steps }
    }
}

fn describe(input: &Input) -> String {
    match input {
        Input::Receive(from, Mail::Message(message)) => format!("receives from {from}: {message:?}"),
        Input::Receive(_, Mail::Promise(promise)) => format!("receives {promise:?}"),
        Input::Timeout => "its election timeout passes".to_owned(),
        Input::Heartbeat => "a heartbeat interval passes".to_owned(),
        Input::Propose => "is asked to propose".to_owned(),
        Input::Change(change) => format!("is asked to change the membership: {change:?}"),
        Input::Read(token) => format!("begins read {token}"),
        Input::Transfer => "is asked to transfer leadership".to_owned(),
        Input::LoseDisk => "loses its disk; starts again".to_owned(),
        Input::Written => "a write is done".to_owned(),
        Input::Crash(kept) => format!("crashes; {kept} of the writes under way are on the disk; starts again"),
    }
}

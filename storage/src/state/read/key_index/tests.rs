use super::*;
use proptest::collection::vec;
use proptest::prelude::*;

type State = BTreeMap<Vec<u8>, RecordHeader>;

#[derive(Debug, Clone)]
enum Step {
    /// Writes a run with a revision for each put or delete. The index learns of it later.
    Write(Vec<(u8, bool)>),
    Record,
    Begin(u8, Option<u8>),
    /// Adds this many keys of one of the scans.
    Add(prop::sample::Index, usize),
    Abandon(prop::sample::Index),
    Read {
        start: u8,
        end: Option<u8>,
        age: usize,
        keys_max: usize,
    },
}

struct Scan {
    fill: Fill,
    revision: usize,
    start: Vec<u8>,
    end: Option<[u8; 1]>,
}

struct Model {
    index: Arc<KeyIndex>,
    states: Vec<State>,
    unrecorded: Vec<[u8; 1]>,
    scans: Vec<Scan>,
}

fn contains(range: KeyRange<'_>, key: &[u8]) -> bool {
    range.start <= key && range.end.is_none_or(|end| key < end)
}

impl Model {
    fn new(limits: Limits) -> Model {
        let index = Arc::new(KeyIndex { limits: limits.into(), ..KeyIndex::new(0) });
        Model { index, states: vec![State::new()], unrecorded: Vec::new(), scans: Vec::new() }
    }

    fn newest(&self) -> usize {
        self.states.len() - 1
    }

    fn record(&mut self) {
        let (state, keys) = (&self.states[self.newest()], &self.unrecorded);
        self.index.record(self.newest() as u64, |range| {
            let touched = keys.iter().filter(|key| contains(range, &key[..]));
            touched.map(|key| (&key[..], state.get(&key[..]).copied())).collect::<Vec<_>>().into_iter()
        });
        self.unrecorded.clear();
    }

    /// Returns whether the step was a read that the index has served.
    fn step(&mut self, step: Step) -> bool {
        match step {
            Step::Write(changes) => {
                self.record();
                for (key, is_put) in changes {
                    let (mut state, revision) = (self.states[self.newest()].clone(), self.states.len() as u64);
                    let header = RecordHeader { mod_revision: revision, create_revision: 1, version: 1, lease: 0 };
                    let _old = if is_put { state.insert(vec![key], header) } else { state.remove(&vec![key]) };
                    self.states.push(state);
                    self.unrecorded.push([key]);
                }
            }
            Step::Record => self.record(),
            Step::Begin(start, end) => {
                let (end, revision) = (end.map(|end| [end]), self.newest());
                let fill = self.index.begin_fill(KeyRange { start: &[start], end: end.as_ref().map(|end| &end[..]) });
                self.scans.extend(fill.map(|fill| Scan { fill, revision, start: vec![start], end }));
            }
            Step::Add(which, count) if !self.scans.is_empty() => {
                let scan = self.scans.remove(which.index(self.scans.len()));
                self.add(scan, count);
            }
            Step::Abandon(which) if !self.scans.is_empty() => drop(self.scans.remove(which.index(self.scans.len()))),
            Step::Add(..) | Step::Abandon(_) => {}
            Step::Read { start, end, age, keys_max } => {
                let range = KeyRange { start: &[start], end: end.as_ref().map(std::slice::from_ref) };
                return self.read(range, self.newest().saturating_sub(age), keys_max);
            }
        }
        false
    }

    fn add(&mut self, Scan { fill, revision, start, end }: Scan, count: usize) {
        let range = KeyRange { start: &start, end: end.as_ref().map(|end| &end[..]) };
        let keys = self.states[revision].iter().filter(|(key, _)| contains(range, key));
        let rest = keys.clone().nth(count).map(|(key, _)| key.clone());
        let part = keys.take(count).map(|(key, header)| (&key[..], *header));
        let fill = fill.add(revision as u64, part, rest.clone().map(Bytes::from));
        self.scans.extend(fill.map(|fill| Scan { fill, revision, start: rest.unwrap(), end }));
    }

    fn read(&self, range: KeyRange<'_>, revision: usize, keys_max: usize) -> bool {
        let Some(IndexedPart { keys, rest, .. }) = self.index.read(range, revision as u64, keys_max) else {
            return false;
        };
        assert!(rest.as_deref().is_none_or(|rest| rest > range.start && contains(range, rest)));
        let (part, state) = (KeyRange { end: rest.as_deref().or(range.end), ..range }, &self.states[revision]);
        // Like `history`, this has only values that a later revision has superseded.
        let superseded = |key: &[u8]| state.get(key).filter(|old| self.states[self.newest()].get(key) != Some(old));
        let found = keys.iter().filter_map(|(key, header)| Some((&key[..], header.or(superseded(key).copied())?)));
        let expected = state.iter().filter(|(key, _)| contains(part, key)).map(|(key, header)| (&key[..], *header));
        assert_eq!(found.collect::<Vec<_>>(), expected.collect::<Vec<_>>());
        true
    }
}

fn step() -> impl Strategy<Value = Step> {
    let end = || proptest::option::of(10..32_u8);
    prop_oneof![
        4 => vec((0..32_u8, proptest::bool::weighted(0.7)), 1..6).prop_map(Step::Write),
        4 => Just(Step::Record),
        2 => (0..16_u8, end()).prop_map(|(start, end)| Step::Begin(start, end)),
        6 => (any::<prop::sample::Index>(), 1..8_usize).prop_map(|(which, count)| Step::Add(which, count)),
        1 => any::<prop::sample::Index>().prop_map(Step::Abandon),
        8 => (0..24_u8, end(), 0..12_usize, 1..40_usize)
            .prop_map(|(start, end, age, keys_max)| Step::Read { start, end, age, keys_max }),
    ]
}

#[test]
fn the_index_is_exact_at_any_revision_while_scans_and_writes_interleave() {
    let config = ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() };
    let limits = (1000..12_000_usize, 1..6_usize, 0..12_usize);
    let served = std::cell::Cell::new(0);
    let mut runner = proptest::test_runner::TestRunner::new(ProptestConfig { failure_persistence: None, ..config });
    let outcome = runner.run(&(limits, vec(step(), 1..200)), |((bytes_max, ranges_max, deleted_keys_min), steps)| {
        let mut model =
            Model::new(Limits { bytes_max, ranges_max, unused_lists_max: 6, deleted_keys_min, read_bytes_max: 20 });
        for step in steps {
            served.set(served.get() + usize::from(model.step(step)));
            prop_assert!(model.index.ranges.lock().bytes() <= bytes_max);
        }
        Ok(())
    });
    outcome.unwrap();
    assert!(served.get() > 1000, "only {} reads were served", served.get());
}

/// Lists the keys from `start` to `end` one at a time, for as long as the fill lasts.
fn list(model: &mut Model, start: u8, end: u8) {
    model.step(Step::Begin(start, Some(end)));
    while let Some(scan) = model.scans.pop() {
        model.add(scan, 1);
    }
}

fn is_indexed(model: &Model, key: u8) -> bool {
    model.read(KeyRange { start: &[key], end: Some(&[key + 1]) }, model.newest(), 1)
}

fn model_with_keys(limits: Limits) -> Model {
    let mut model = Model::new(limits);
    model.step(Step::Write((0..40).map(|key| (key, true)).collect()));
    model.record();
    model
}

#[test]
fn a_full_index_keeps_its_ranges_until_they_are_unused() {
    // A fill has room for twelve keys.
    let mut model = model_with_keys(Limits { bytes_max: 16 * (1 + ENTRY_BYTES), unused_lists_max: 3, ..LIMITS });
    list(&mut model, 0, 40);
    list(&mut model, 30, 35);
    assert_eq!([11, 12, 30].map(|key| is_indexed(&model, key)), [true, false, false]);
    for _ in 0..4 {
        list(&mut model, 30, 35);
    }
    assert_eq!([11, 30, 34].map(|key| is_indexed(&model, key)), [false, true, true]);
}

#[test]
fn nested_lists_do_not_multiply_the_work_of_the_writer() {
    let mut model = model_with_keys(LIMITS);
    (1..40).for_each(|end| list(&mut model, 0, end));
    assert_eq!(model.index.ranges.lock().all.len(), OVERLAPS_MAX);
}

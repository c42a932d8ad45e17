package robustness

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sort"
	"strings"
	"time"
)

// Every response names its revision, and every written value is unique. So there is only one order
// of operations to check, and no search: the order of the revisions. The history is linearizable if
// each response matches the state at its revision, and that order agrees with real time.

// model is the state at every revision.
type model struct {
	*history
	versions map[string][]pair
	keys     []string
	// The revision that wrote each value.
	written map[string]int64
}

func newModel(h *history) (*model, error) {
	m := &model{history: h, versions: map[string][]pair{}, written: map[string]int64{}}
	for _, p := range h.initial {
		m.versions[p.key] = []pair{p}
	}
	return m, m.replay()
}

// check returns the first violations in the history.
func (m *model) check() error {
	var violations []error
	for _, o := range m.operations {
		if problem := m.checkOperation(o); problem != "" {
			violations = append(violations, fmt.Errorf("%s: %+v", problem, o))
		}
	}
	for _, w := range m.watches {
		violations = append(violations, m.checkWatch(w))
	}
	violations = append(violations, m.checkCauses(), m.checkRealTime())
	violations = slices.DeleteFunc(violations, func(err error) bool { return err == nil })
	return errors.Join(violations[:min(len(violations), 10)]...)
}

func (m *model) replay() error {
	for index, events := range m.revisions {
		revision := m.first + int64(index)
		if len(events) == 0 {
			return fmt.Errorf("the watch of all keys skipped revision %d", revision)
		}
		for _, e := range events {
			before := m.get(e.key, revision-1)
			isDelete := e.version == 0 && before.version > 0
			isPut := e.version == before.version+1 && e.create == cmp.Or(before.create, revision)
			if e.mod != revision || !isDelete && !isPut {
				return fmt.Errorf("%+v cannot follow %+v in revision %d", e.pair, before, revision)
			}
			if isPut && strings.HasPrefix(e.key, dataPrefix) {
				if earlier, isRepeated := m.written[e.value]; isRepeated {
					return fmt.Errorf("%q was applied twice, in revisions %d and %d", e.value, earlier, revision)
				}
				m.written[e.value] = revision
			}
			m.versions[e.key] = append(m.versions[e.key], e.pair)
		}
	}
	m.keys = slices.Sorted(maps.Keys(m.versions))
	return nil
}

// get returns the zero pair if the key does not exist at that revision.
func (m *model) get(key string, revision int64) pair {
	versions := m.versions[key]
	after := sort.Search(len(versions), func(index int) bool { return versions[index].mod > revision })
	if after == 0 || versions[after-1].version == 0 {
		return pair{}
	}
	return versions[after-1]
}

func (m *model) list(from, end string, revision int64) (pairs []pair) {
	for _, key := range m.keys[sort.SearchStrings(m.keys, from):sort.SearchStrings(m.keys, end)] {
		if found := m.get(key, revision); found.version > 0 {
			pairs = append(pairs, found)
		}
	}
	return pairs
}

// appliedAt returns the revision in which a put took effect, or 0.
func (m *model) appliedAt(o operation) int64 {
	if o.kind != swap && o.kind != put {
		return 0
	}
	return m.written[o.value]
}

func (m *model) checkOperation(o operation) (problem string) {
	applied := m.appliedAt(o)
	if applied != 0 && o.kind == swap && m.get(o.key, applied-1).mod != o.expected {
		return "a transaction wrote although its comparison did not hold"
	}
	if applied != 0 && o.rejected {
		return "a rejected write was applied"
	}
	if o.failed {
		return ""
	}
	if o.revision > m.last() {
		return "a response names a revision that was lost"
	}
	current := m.get(o.key, o.revision)
	switch {
	case o.kind == swap && !o.succeeded:
		if applied != 0 || current.mod == o.expected || current != append(o.pairs, pair{})[0] {
			return "a failed comparison does not match the state"
		}
	case o.kind == swap && o.value == "":
		if m.get(o.key, o.revision-1).mod != o.expected || current.version != 0 {
			return "an acknowledged delete does not match the state"
		}
	case o.kind == swap || o.kind == put:
		if applied != o.revision || current.value != o.value || current.lease != o.lease {
			return "an acknowledged write does not match the state"
		}
	case o.kind == list:
		all := m.list(o.key, o.end, cmp.Or(o.at, o.revision))
		if o.count != int64(len(all)) || !slices.Equal(o.pairs, all[:min(o.count, o.limit)]) {
			return "a list does not match the state"
		}
	case o.kind == get:
		if o.pairs[0] != current {
			return "a get does not match the state"
		}
	case o.kind == revoke:
		if current.lease == o.lease {
			return "a key has outlived its lease"
		}
	case o.kind == lock:
		queue := m.list(o.key+"/", o.key+"0", o.revision)
		byAge := func(a, b pair) int { return cmp.Compare(a.create, b.create) }
		if len(queue) == 0 || slices.MinFunc(queue, byAge).key != o.value {
			return "a lock was granted out of turn"
		}
	}
	return ""
}

// checkCauses checks that objects change only when a client has asked for it.
func (m *model) checkCauses() error {
	type request struct {
		key, value string
		expected   int64
	}
	asked := map[request]bool{}
	for _, o := range m.operations {
		if o.kind == swap && (o.failed || o.succeeded) {
			asked[request{o.key, o.value, o.expected}] = true
		}
	}
	for _, events := range m.revisions {
		for _, e := range events {
			if strings.HasPrefix(e.key, objectPrefix) && !asked[request{e.key, e.value, m.get(e.key, e.mod-1).mod}] {
				return fmt.Errorf("no client has asked for %+v", e.pair)
			}
		}
	}
	return nil
}

// checkRealTime checks that no operation sees an older revision than any client had seen before the
// operation began.
func (m *model) checkRealTime() error {
	type sighting struct {
		at       time.Time
		revision int64
	}
	var seen []sighting
	for _, o := range m.operations {
		if !o.failed {
			seen = append(seen, sighting{o.returned, o.revision})
		}
	}
	for _, w := range m.watches {
		for _, r := range w.responses {
			seen = append(seen, sighting{r.received, r.through()})
		}
	}
	slices.SortFunc(seen, func(a, b sighting) int { return a.at.Compare(b.at) })
	for index := 1; index < len(seen); index++ {
		seen[index].revision = max(seen[index].revision, seen[index-1].revision)
	}
	for _, o := range m.operations {
		// A write sees the revision before its own.
		sees := o.revision
		if applied := m.appliedAt(o); applied != 0 {
			sees = applied - 1
		} else if o.failed {
			continue
		} else if o.kind == swap && o.succeeded {
			sees--
		}
		before := sort.Search(len(seen), func(index int) bool { return !seen[index].at.Before(o.called) })
		if o.kind == get && before > 0 && m.get(o.key, seen[before-1].revision) == o.pairs[0] {
			continue
		}
		if before > 0 && seen[before-1].revision > sees {
			return fmt.Errorf("not linearizable: revision %d was known before the call of %+v", seen[before-1].revision, o)
		}
	}
	return nil
}

func (r response) through() int64 {
	if len(r.events) == 0 {
		return r.progress
	}
	return r.events[len(r.events)-1].mod
}

// checkWatch checks the guarantees that etcd documents: a watch is ordered, unique, reliable, atomic,
// resumable and bookmarkable. Together they mean that each response has exactly the events since the
// response before it.
func (m *model) checkWatch(w *watch) error {
	next, delivered := w.from, int64(0)
	for _, r := range w.responses {
		through := r.through()
		if through < delivered || through > m.last() {
			return fmt.Errorf("a watch of %q reports revision %d after %d", w.prefix, through, delivered)
		}
		var expected []event
		for ; next <= through; next++ {
			for _, e := range m.revisions[next-m.first] {
				if strings.HasPrefix(e.key, w.prefix) {
					expected = append(expected, event{e.pair, m.get(e.key, next-1)})
				}
			}
		}
		matches := func(got, want event) bool {
			return got == want || got == event{pair: want.pair} && got.mod <= m.compacted
		}
		if !slices.EqualFunc(r.events, expected, matches) {
			return fmt.Errorf("a watch of %q from %d delivered, through revision %d,\n%+v\ninstead of\n%+v",
				w.prefix, w.from, through, r.events[:min(len(r.events), 5)], expected[:min(len(expected), 5)])
		}
		delivered = through
	}
	return nil
}

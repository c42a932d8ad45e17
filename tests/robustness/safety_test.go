package robustness

import (
	"strings"
	"testing"
	"time"
)

// correctHistory has two updates of an object, a list, a delete, a lock, and a watch of the object.
func correctHistory() *history {
	const key = objectPrefix + "a"
	one, two, gone := pair{key, "one", 2, 2, 1, 0}, pair{key, "two", 2, 3, 2, 0}, pair{key: key, mod: 4}
	first, second := pair{"/l/1", "", 5, 5, 1, 1}, pair{"/l/2", "", 6, 6, 1, 2}
	h := &history{first: 2, revisions: [][]event{{{pair: one}}, {{two, one}}, {{gone, two}}, {{pair: first}}, {{pair: second}}}}
	h.operations = []operation{
		{kind: swap, key: key, value: "one", succeeded: true, revision: 2},
		{kind: swap, key: key, value: "two", expected: 2, failed: true},
		{kind: swap, key: key, value: "three", expected: 2, revision: 3, pairs: []pair{two}},
		{kind: list, key: key, end: key + "z", limit: 10, revision: 3, count: 1, pairs: []pair{two}},
		{kind: swap, key: key, expected: 3, succeeded: true, revision: 4},
		{kind: lock, key: "/l", value: "/l/1", revision: 6},
	}
	at := func(second int) time.Time { return time.Unix(int64(second), 0) }
	for index := range h.operations {
		h.operations[index].called, h.operations[index].returned = at(2*index), at(2*index+1)
	}
	h.watches = []*watch{{prefix: objectPrefix, from: 2, responses: []response{
		{events: []event{{pair: one}}, received: at(20)},
		{events: []event{{two, one}, {gone, two}}, received: at(20)},
		{progress: 6, received: at(20)},
	}}}
	return h
}

func check(h *history) error {
	m, err := newModel(h)
	if err != nil {
		return err
	}
	return m.check()
}

func TestTheCheckerFindsFalsifiedHistories(t *testing.T) {
	if err := check(correctHistory()); err != nil {
		t.Fatal(err)
	}
	responses := func(h *history) []response { return h.watches[0].responses }
	cases := []struct {
		name, violation string
		falsify         func(*history)
	}{
		{"lost write", "acknowledged write", func(h *history) { h.operations[0].value = "other" }},
		{"lost revision", "was lost", func(h *history) { h.operations[3].revision = 9 }},
		{"write applied twice", "applied twice", func(h *history) { h.revisions[1][0].value = "one" }},
		{"ignored comparison", "did not hold", func(h *history) { h.operations[1].expected = 1 }},
		{"wrong comparison", "failed comparison", func(h *history) { h.operations[2].expected = 3 }},
		{"unrequested delete", "no client has asked", func(h *history) { h.operations[4] = h.operations[3] }},
		{"wrong count", "a list", func(h *history) { h.operations[3].count = 2 }},
		{"stale read", "not linearizable", func(h *history) {
			h.operations[3].revision, h.operations[3].pairs = 2, []pair{h.revisions[0][0].pair}
		}},
		{"stale get", "not linearizable", func(h *history) {
			h.operations[3].kind, h.operations[3].revision, h.operations[3].pairs = get, 2, []pair{h.revisions[0][0].pair}
		}},
		{"wrong get", "a get", func(h *history) { h.operations[3].kind, h.operations[3].pairs[0].value = get, "other" }},
		{"false rejection", "rejected write", func(h *history) { h.operations[1].rejected = true }},
		{"two holders", "out of turn", func(h *history) { h.operations[5].value = "/l/2" }},
		{"key without its lease", "outlived", func(h *history) {
			h.operations[5] = operation{kind: revoke, key: "/l/1", lease: 1, revision: 6}
		}},
		{"skipped revision", "skipped", func(h *history) { h.revisions[3] = nil }},
		{"lost event", "delivered", func(h *history) { responses(h)[1].events = responses(h)[1].events[1:] }},
		{"repeated event", "delivered", func(h *history) { responses(h)[2] = responses(h)[1] }},
		{"missing previous value", "delivered", func(h *history) { responses(h)[1].events[0].previous = pair{} }},
		{"progress before its events", "delivered", func(h *history) { responses(h)[1] = response{progress: 4} }},
		{"progress that goes back", "reports revision", func(h *history) { responses(h)[2].progress = 3 }},
		{"progress of the future", "not linearizable", func(h *history) { responses(h)[2].received = time.Unix(3, 0) }},
	}
	for _, each := range cases {
		h := correctHistory()
		each.falsify(h)
		if err := check(h); err == nil || !strings.Contains(err.Error(), each.violation) {
			t.Errorf("%s: want a violation with %q, got %v", each.name, each.violation, err)
		}
	}
}

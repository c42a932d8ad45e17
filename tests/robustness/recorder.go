package robustness

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"sort"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// readAll returns all keys at the latest revision.
func (c *cluster) readAll(client *clientv3.Client) (pairs []pair, revision int64) {
	c.request("all keys", func(ctx context.Context) error {
		pairs, revision = nil, 0
		for from := "\x00"; ; from = pairs[len(pairs)-1].key + "\x00" {
			page, err := client.Get(ctx, from, clientv3.WithFromKey(), clientv3.WithLimit(50), clientv3.WithRev(revision))
			if err != nil {
				return err
			}
			pairs = append(pairs, pairsOf(page.Kvs)...)
			revision = cmp.Or(revision, page.Header.Revision)
			if !page.More {
				return nil
			}
		}
	})
	return pairs, revision
}

// startHistory records the changes of all keys. It watches every member, so that a sick member causes no gap,
// and checks that they all agree.
func startHistory(c *cluster, recorders *tasks) *history {
	initial, revision := c.readAll(c.etcd(recorders.ctx, c.user("admin")))
	h := &history{initial: initial, first: revision + 1}
	for _, m := range c.members {
		client := c.etcd(recorders.ctx, c.user("admin").at(m))
		recorders.repeat(100*time.Millisecond, func(context.Context) {
			for received := range client.Watch(recorders.ctx, "", clientv3.WithPrefix(), clientv3.WithRev(h.last()+1)) {
				if err := h.addChanges(eventsOf(received.Events)); err != nil {
					c.violate(wrongHistory, "%v %v", m, err)
				}
			}
		})
	}
	return h
}

// addChanges takes the events of whole revisions.
func (h *history) addChanges(events []event) error {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	for len(events) > 0 {
		revision := events[0].mod
		count := sort.Search(len(events), func(index int) bool { return events[index].mod > revision })
		switch index := int(revision - h.first); {
		case index < 0 || index > len(h.revisions):
			return fmt.Errorf("has jumped to revision %d", revision)
		case index == len(h.revisions):
			h.revisions = append(h.revisions, events[:count])
		case !slices.Equal(h.revisions[index], events[:count]):
			return fmt.Errorf("reports %+v, but another member has reported %+v", events[:count], h.revisions[index])
		}
		events = events[count:]
	}
	return nil
}

// replay returns the model of a copy of the history, once that has reached the latest revision.
func (c *cluster) replay(h *history) *model {
	copied := &history{initial: h.initial, first: h.first}
	for _, m := range c.members {
		c.await("the watch of all keys", func() error {
			status, err := m.node.Status()
			copied.compacted = max(copied.compacted, status.Compacted)
			return cmp.Or(err, retry(requestTimeout, func() error {
				return unless(h.last() >= status.Revision, "it is at revision %d of %d", h.last(), status.Revision)
			}))
		})
	}
	h.update(func() { copied.revisions, copied.operations, copied.watches = h.revisions, h.operations, h.watches })
	recorded, err := newModel(copied)
	if err != nil {
		c.giveUp(wrongHistory, "%v", err)
	}
	return recorded
}

// checkSafety checks the history of clients that have finished, and the keys that each member has kept.
func (c *cluster) checkSafety(h *history) *model {
	ctx, cancel := context.WithCancel(c.t.Context())
	defer cancel()
	for _, m := range c.members {
		h.record(operation{kind: list, end: "\xff", limit: math.MaxInt64}, func(o *operation) error {
			o.pairs, o.revision = c.readAll(c.etcd(ctx, c.user("admin").at(m)))
			o.count = int64(len(o.pairs))
			return nil
		})
	}
	recorded := c.replay(h)
	if err := recorded.check(); err != nil {
		c.violate(wrongHistory, "%.3000v", err)
	}
	c.note("  checked %d operations, %d revisions and %d watches", len(h.operations), len(recorded.revisions), len(h.watches))
	return recorded
}

package robustness

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

var (
	seconds = flag.Int("seconds", 0, "how long to inject faults; each kind is injected at least once")
	leases  = flag.Int("leases", 5000, "how many leases one client keeps alive during maintenance")
)

// Each round has a new cluster, which bounds the size of its history.
func TestGuaranteesHoldUnderFaults(t *testing.T) {
	end := time.Now().Add(time.Duration(*seconds) * time.Second)
	sizes := []int{3, 5}
	for round := 0; !t.Failed() && (round < len(sizes) || time.Now().Before(end)); round++ {
		size := sizes[round%len(sizes)]
		t.Run(fmt.Sprintf("round %d with %d nodes", round+1, size), func(t *testing.T) {
			c := startCluster(t, size, time.Second)
			h := startHistory(c)
			load := startTraffic(c, h)
			for _, index := range rand.Perm(len(faults)) {
				time.Sleep(rand.N(2 * time.Second))
				victim := c.Nodes[rand.N(size)]
				t.Logf("%s %s: %s", time.Now().UTC().Format(time.TimeOnly), faults[index].name, victim.Name())
				faults[index].inject(c, victim)
				c.waitHealthy()
			}
			c.eventually("a response in fragments", func() bool { return load.fragmented.Load() > 0 })
			load.awaitWatches(c)
			load.finish()
			verify(c, h)
			requireCoverage(c, h)
		})
	}
}

// verify checks the history, once its record of changes has reached the latest revision.
func verify(c *cluster, h *history) {
	now, err := c.client(c.Nodes...).Get(c.t.Context(), "none")
	c.check(err)
	c.eventually("the watch of all keys", func() bool { return h.last() >= now.Header.Revision })
	finished := &history{operations: h.operations, watches: h.watches, first: h.first, compacted: h.compacted}
	h.update(func() { finished.revisions = slices.Clone(h.revisions) })
	c.check(check(finished))
}

// requireCoverage fails if the traffic has left out a kind of operation, whose check would then
// prove nothing.
func requireCoverage(c *cluster, h *history) {
	answered, events, notifications := map[kind]int{}, 0, 0
	for _, o := range h.operations {
		if !o.failed {
			answered[o.kind]++
		}
	}
	for _, w := range h.watches {
		for _, r := range w.responses {
			events += len(r.events)
			if len(r.events) == 0 {
				notifications++
			}
		}
	}
	snapshots := c.countInLogs("sending a snapshot")
	c.t.Logf("checked %d operations, and %d events and %d progress notifications of %d watches, with %d snapshots",
		len(h.operations), events, notifications, len(h.watches), snapshots)
	if snapshots == 0 {
		c.t.Error("no node has needed a snapshot")
	}
	if len(answered) != int(lock)+1 || events == 0 || notifications == 0 || h.compacted == 0 {
		c.t.Errorf("the traffic has not covered everything: %v, %d events, compacted %d", answered, events, h.compacted)
	}
}

func TestMaintenanceIsInvisible(t *testing.T) {
	// With the default timeout, a busy machine could cause an unplanned failure during the
	// maintenance.
	c := startCluster(t, 3, 3*time.Second)
	h, client := startHistory(c), c.client(c.Nodes...)
	ctx, stop := context.WithCancel(clientv3.WithRequireLeader(t.Context()))
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	renewals := keepLeasesAlive(ctx, t, c.client(c.Nodes...), &running)
	awaitRenewals(c, renewals)

	for range 2 * len(c.Nodes) {
		// Each watch has its own stream, and every member serves some of the watches.
		watcher := clientv3.NewWatcher(client)
		running.Go(func() {
			var last clientv3.WatchResponse
			for last = range watcher.Watch(ctx, objectPrefix, clientv3.WithPrefix()) {
			}
			if ctx.Err() == nil {
				t.Errorf("a watch has ended: %v", last.Err())
			}
		})
	}
	writing, stopWriting := context.WithCancel(ctx)
	load := &traffic{history: h, stop: stopWriting}
	for range 8 {
		update := load.updater(client)
		// Only the pauses are interrupted, so that no request fails because the test ends.
		load.repeat(writing, 5*time.Millisecond, func(context.Context) { update(ctx) })
	}
	for _, n := range c.Nodes {
		c.restart(n, syscall.SIGTERM, func() {})
		c.waitHealthy()
	}
	moreWrites := func() {
		before := h.last()
		c.eventually("more writes", func() bool { return h.last() > before+50 })
	}
	// The leader is removed first, and then a follower.
	for _, leader := range []*node{c.Nodes[0], c.Nodes[2]} {
		c.insist("leader", "transfer", leader.Name())
		moreWrites()
		c.remove(c.Nodes[0])
		c.Nodes = c.Nodes[1:]
	}
	moreWrites()
	load.finish()
	for _, o := range h.operations {
		if o.failed {
			t.Errorf("a request has failed: %v at %v", o.failure, o.returned.UTC())
		}
	}
	verify(c, h)
	// The leases may have outlasted the maintenance without a keep-alive on the new connection.
	awaitRenewals(c, renewals)
	remaining, err := client.Leases(ctx)
	c.check(err)
	if len(remaining.Leases) != *leases {
		t.Errorf("%d of %d leases are left", len(remaining.Leases), *leases)
	}
	t.Logf("%d requests", len(h.operations))
}

// awaitRenewals waits until every lease has been renewed once more.
func awaitRenewals(c *cluster, renewals []atomic.Int64) {
	before := make([]int64, len(renewals))
	for index := range renewals {
		before[index] = renewals[index].Load()
	}
	c.eventually("a renewal of every lease", func() bool {
		for index := range renewals {
			if renewals[index].Load() == before[index] {
				return c.t.Failed()
			}
		}
		return true
	})
}

// keepLeasesAlive returns a counter of renewals for each lease.
func keepLeasesAlive(ctx context.Context, t *testing.T, client *clientv3.Client, running *sync.WaitGroup) []atomic.Int64 {
	const granters = 100
	ids := make([]clientv3.LeaseID, *leases)
	var granting sync.WaitGroup
	for first := range granters {
		granting.Go(func() {
			for index := first; index < len(ids); index += granters {
				granted, err := client.Grant(ctx, 60)
				if err != nil {
					t.Error(err)
					return
				}
				ids[index] = granted.ID
			}
		})
	}
	granting.Wait()
	renewed := make([]atomic.Int64, len(ids))
	var lost sync.Once
	for index, id := range ids {
		renewals, err := client.KeepAlive(ctx, id)
		if err != nil {
			t.Fatal(err)
		}
		running.Go(func() {
			for range renewals {
				renewed[index].Add(1)
			}
			if ctx.Err() == nil {
				lost.Do(func() { t.Errorf("the client has given up lease %x", id) })
			}
		})
	}
	return renewed
}

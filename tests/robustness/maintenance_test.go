package robustness

import (
	"context"
	"flag"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

var leases = flag.Int("leases", 5000, "how many leases one client keeps alive during maintenance")

func TestMaintenanceIsInvisible(t *testing.T) {
	// With the default timeout, a busy machine could cause an unplanned failure during the
	// maintenance.
	c := prepareCluster(t)
	c.Environment = append(settings, "RAFTKV_CLUSTER_ELECTION_TIMEOUT_MS=3000")
	c.create(3)
	h := startHistory(c, newTasks(t))
	client := c.etcd(t.Context(), c.user("admin"))
	ctx, stop := context.WithCancel(clientv3.WithRequireLeader(t.Context()))
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	renewals := keepLeasesAlive(ctx, t, c.etcd(t.Context(), c.user("admin")), &running)
	awaitRenewals(c, renewals)

	for range 2 * len(c.members) {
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
	load := &traffic{history: h, tasks: newTasks(t)}
	for range 8 {
		update := load.updater(client)
		// Only the pauses are interrupted, so that no request fails because the test ends.
		load.repeat(5*time.Millisecond, func(context.Context) { update(ctx) })
	}
	for _, n := range c.members {
		c.stop(n)
		c.start(n)
		c.waitHealthy()
	}
	moreWrites := func() {
		before := h.last()
		c.eventually("more writes", func() bool { return h.last() > before+50 })
	}
	// The leader is removed first, and then a follower.
	for _, leader := range []*member{c.members[0], c.members[2]} {
		c.insist("leader", "transfer", leader.node.Name())
		moreWrites()
		c.remove(c.members[0])
		c.members = c.members[1:]
	}
	moreWrites()
	load.finish()
	for _, o := range h.operations {
		if o.failed {
			t.Errorf("a request has failed: %v at %v", o.failure, o.returned.UTC())
		}
	}
	c.checkSafety(h)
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

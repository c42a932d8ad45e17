package robustness

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	probePrefix   = dataPrefix + "probes/"
	probeInterval = time.Second
	checkInterval = 250 * time.Millisecond
)

// startProbes starts the well-behaved clients. Each of them writes and reads through one API.
func (r *run) startProbes() {
	t := r.traffic
	for _, m := range r.members {
		client := r.etcd(t.ctx, r.user("probe").at(m))
		r.probe("etcd", m, func(ctx context.Context, key string) error {
			if err := t.put(ctx, client, key, 100, clientv3.NoLease); err != nil {
				return err
			}
			cold := fmt.Sprint(coldPrefix, rand.N(coldKeys))
			return t.list(ctx, client, operation{key: cold, end: cold + "\x00", limit: 1}).failure
		})
		web := r.web(r.user("probe").at(m))
		r.probe("HTTP", m, func(ctx context.Context, key string) error { return t.useHTTP(ctx, web, key) })
	}
	native := r.user("probe")
	r.probe("native", nil, func(ctx context.Context, key string) error { return t.useCLI(ctx, native, key) })
	uploader := r.etcd(t.ctx, r.user("uploader"))
	r.probe("uploading", nil, func(ctx context.Context, key string) error {
		return t.put(ctx, uploader, key, 100_000, clientv3.NoLease)
	})
}

// probe checks that a client of one member, or of all members if that is nil, is served in time.
func (r *run) probe(api string, m *member, attempt func(ctx context.Context, key string) error) {
	name := fmt.Sprintf("the %s client", api)
	key := probePrefix + api
	observers := r.members
	if m != nil {
		name += fmt.Sprint(" of ", m)
		key += fmt.Sprint(m.machine)
		observers = []*member{m}
	}
	var wasServed atomic.Bool
	lastServed := new(atomic.Int64)
	r.traffic.lastServed = append(r.traffic.lastServed, lastServed)
	var failure atomic.Value
	failure.Store("no response")
	r.traffic.overlap(probeInterval, func(ctx context.Context) {
		if err := attempt(ctx, key); err != nil {
			failure.Store(err.Error())
		} else {
			failure.Store("no response")
			wasServed.Store(true)
			lastServed.Store(time.Now().UnixNano())
		}
	})
	seen := streaks{}
	r.traffic.repeat(checkInterval, func(context.Context) {
		waits := !wasServed.Swap(false)
		// The history of compact_age_min can exceed the quota of a plan with early compaction.
		isExcused := r.mayStall.Load() || m != nil && m.isSick.Load() || r.plan.earlyCompaction && r.verdicts.isFull()
		// The nodes keep so little log that a member may need a snapshot after a fault of a few seconds.
		isExcused = isExcused || m != nil && m.isSuspect.Load() && r.verdicts.needsSnapshot(m)
		if limit := r.servedLimit(); seen.observe("unserved", waits && !isExcused) > limit {
			broken := majorityStalls
			if m != nil && m.isSuspect.Load() {
				broken = clientStranded
			}
			r.violate(broken, "%s has not been served for %v: %.300s", name, limit, failure.Load())
		}
		if seen.observe("deceived", waits && r.verdicts.areOK(observers, time.Time{}) == nil) > r.limits.served {
			r.violate(falseOK, "the verdict is ok, but %s has not been served for %v: %.300s", name, r.limits.served, failure.Load())
		}
	})
}

// servedLimit returns how long a client of a healthy majority may wait during the current step.
func (r *run) servedLimit() time.Duration {
	if r.isHandoverSlow.Load() {
		return 2 * r.limits.served
	}
	return r.limits.served
}

// awaitProbes waits until each probe has been served again, and its check has noticed that.
func (r *run) awaitProbes() {
	for range 2 {
		began := time.Now().UnixNano()
		for _, last := range r.traffic.lastServed {
			r.eventually("a probe to be served", func() bool { return last.Load() > began })
		}
	}
}

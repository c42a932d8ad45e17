package robustness

import (
	"context"
	cryptorand "crypto/rand"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const (
	dataPrefix   = "/data/"
	objectPrefix = dataPrefix + "objects/"
	leasedPrefix = dataPrefix + "leased/"
	// Large values, whose deletion is sent in fragments and which make the log overflow.
	blobPrefix = dataPrefix + "blobs/"

	objects        = 30
	requestTimeout = 10 * time.Second
	// The number of revisions that a compaction keeps.
	keptRevisions = 100
	// A node splits a larger watch response into fragments.
	fragmentBytes = 1536 << 10
)

// traffic sends requests like those of Kubernetes, and records them.
type traffic struct {
	*history
	*tasks
	// The traffic does not compact while this is set.
	isHistoryNeeded atomic.Bool
	blobs           int
	// For each watched prefix of each client, the newest revision in a response.
	reached []*atomic.Int64
	// For each probe, the time of its latest success.
	lastServed []*atomic.Int64
	// The number of watch responses that have arrived in fragments.
	fragmented    atomic.Int64
	notifications atomic.Int64
	revocations   atomic.Int64
	// The format does not promise that a revocation holds at every member.
	isFormatOld atomic.Bool
}

// startTraffic uses one client for all members, and one for each single member.
func startTraffic(c *cluster, h *history, compacts bool) *traffic {
	t := &traffic{history: h, tasks: newTasks(c.t)}
	all := c.etcd(t.ctx, c.user("app"))
	clients := []*clientv3.Client{all}
	for _, m := range c.members {
		clients = append(clients, c.etcd(t.ctx, c.user("app").at(m)))
	}
	for _, client := range clients {
		for range 2 {
			t.repeat(time.Duration(len(clients))*slowed(15*time.Millisecond), t.updater(client))
		}
		t.repeat(300*time.Millisecond, func(ctx context.Context) { t.listInPages(ctx, client) })
		t.repeat(time.Second, func(ctx context.Context) { t.useLease(ctx, client) })
		t.repeat(time.Second, func(ctx context.Context) { t.useLock(ctx, client) })
		t.repeat(200*time.Millisecond, func(ctx context.Context) { _ = client.RequestProgress(ctx) })
		for _, prefix := range []string{objectPrefix, leasedPrefix, blobPrefix, dataPrefix} {
			reached := new(atomic.Int64)
			t.reached = append(t.reached, reached)
			t.running.Go(func() { t.follow(t.ctx, c, client, prefix, reached) })
		}
	}
	t.repeat(300*time.Millisecond, func(ctx context.Context) { t.writeBlob(ctx, all) })
	if compacts {
		admin := c.etcd(t.ctx, c.user("admin"))
		t.repeat(2*time.Second, func(ctx context.Context) { t.compact(ctx, admin) })
	}
	return t
}

// coverage fails while the traffic has left out a kind of operation, whose check would then prove nothing.
func (t *traffic) coverage() error {
	served := map[kind]int{}
	t.update(func() {
		for _, o := range t.operations {
			if !o.failed {
				served[o.kind]++
			}
		}
	})
	return unless(len(served) == int(lock)+1 && t.fragmented.Load() > 0 && t.notifications.Load() > 0 && (t.revocations.Load() > 0 || t.isFormatOld.Load()),
		"it has the operations %v, %d fragmented responses, %d notifications and %d revocations",
		served, t.fragmented.Load(), t.notifications.Load(), t.revocations.Load())
}

// awaitWatches fails if a watch has stalled. The checker only sees what a watch has delivered.
func (t *traffic) awaitWatches(c *cluster) {
	newest := t.last()
	for _, reached := range t.reached {
		c.eventually("a watch to catch up", func() bool { return reached.Load() >= newest })
	}
}

var values atomic.Int64

// newValue returns a unique value that does not compress.
func newValue(size int) []byte {
	value := make([]byte, size)
	cryptorand.Read(value)
	copy(value, fmt.Sprintf("%0*d", uniqueBytes, values.Add(1)))
	return value
}

func (t *traffic) updater(client *clientv3.Client) func(context.Context) {
	known := map[string]int64{}
	key := objectPrefix + "0"
	return func(ctx context.Context) {
		value := newValue(2000)
		change := clientv3.OpPut(key, string(value))
		if known[key] != 0 && rand.N(8) == 0 {
			value, change = nil, clientv3.OpDelete(key)
		}
		done := t.record(operation{kind: swap, key: key, value: short(value), expected: known[key]}, func(o *operation) error {
			isCurrent := clientv3.Compare(clientv3.ModRevision(key), "=", o.expected)
			response, err := client.Txn(ctx).If(isCurrent).Then(change).Else(clientv3.OpGet(key)).Commit()
			if err == nil {
				o.revision, o.succeeded = response.Header.Revision, response.Succeeded
				o.pairs = pairsOf(response.Responses[0].GetResponseRange().GetKvs())
			}
			return err
		})
		// Like Kubernetes, it retries a conflict with the revision that it has read.
		if !done.succeeded && !done.failed {
			known[key] = append(done.pairs, pair{})[0].mod
			return
		}
		known[key] = done.revision
		key = fmt.Sprint(objectPrefix, rand.N(objects))
	}
}

func (t *traffic) list(ctx context.Context, client *clientv3.Client, page operation) operation {
	page.kind = list
	return t.record(page, func(o *operation) error {
		response, err := client.Get(ctx, o.key, clientv3.WithRange(o.end), clientv3.WithLimit(o.limit), clientv3.WithRev(o.at))
		if err == nil {
			o.revision, o.count, o.pairs = response.Header.Revision, response.Count, pairsOf(response.Kvs)
		}
		return err
	})
}

func (t *traffic) listInPages(ctx context.Context, client *clientv3.Client) {
	page := operation{key: objectPrefix, end: clientv3.GetPrefixRangeEnd(objectPrefix), limit: 10}
	for {
		done := t.list(ctx, client, page)
		if done.failed || done.count <= done.limit {
			return
		}
		if page.at == 0 {
			page.at = done.revision
		}
		page.key = done.pairs[len(done.pairs)-1].key + "\x00"
	}
}

func (t *traffic) put(ctx context.Context, client *clientv3.Client, key string, size int, lease clientv3.LeaseID) error {
	value := newValue(size)
	return t.record(operation{kind: put, key: key, value: short(value), lease: int64(lease)}, func(o *operation) error {
		response, err := client.Put(ctx, key, string(value), clientv3.WithLease(lease))
		if err == nil {
			o.revision = response.Header.Revision
		}
		return err
	}).failure
}

func (t *traffic) writeBlob(ctx context.Context, client *clientv3.Client) {
	const size = 100_000
	if t.put(ctx, client, fmt.Sprint(blobPrefix, t.blobs), size, clientv3.NoLease) == nil {
		t.blobs++
	}
	if t.blobs*size > fragmentBytes {
		t.blobs = 0
		// The watches show whether the delete was applied.
		_, _ = client.Delete(ctx, blobPrefix, clientv3.WithPrefix())
	}
}

// useLease attaches a key to a new lease, which is revoked or left to expire.
func (t *traffic) useLease(ctx context.Context, client *clientv3.Client) {
	granted, err := client.Grant(ctx, 3)
	if err != nil {
		return
	}
	key := fmt.Sprint(leasedPrefix, rand.N(objects))
	t.put(ctx, client, key, 100, granted.ID)
	if rand.N(2) == 0 {
		t.record(operation{kind: revoke, key: key, lease: int64(granted.ID)}, func(o *operation) error {
			response, err := client.Revoke(ctx, granted.ID)
			if err == nil {
				o.revision = response.Header.Revision
			}
			return err
		})
	}
}

func (t *traffic) useLock(ctx context.Context, client *clientv3.Client) {
	const name = "/lock"
	session, err := concurrency.NewSession(client, concurrency.WithTTL(3), concurrency.WithContext(ctx))
	if err != nil {
		return
	}
	defer session.Close()
	mutex := concurrency.NewMutex(session, name)
	// After a failure, Lock retries its clean-up for as long as its member is down.
	locked := make(chan error, 1)
	t.record(operation{kind: lock, key: name}, func(o *operation) error {
		go func() { locked <- mutex.Lock(ctx) }()
		select {
		case <-ctx.Done():
			return ctx.Err()
		case err := <-locked:
			if err == nil {
				o.value, o.revision = mutex.Key(), mutex.Header().Revision
			}
			return err
		}
	})
}

// compact keeps everything that is not recorded yet, so the history has no gap.
func (t *traffic) compact(ctx context.Context, client *clientv3.Client) {
	if revision := t.last() - keptRevisions; revision > t.first && !t.isHistoryNeeded.Load() {
		// If this compaction fails, the next compaction makes up for it.
		_, _ = client.Compact(ctx, revision)
	}
}

// follow watches a prefix until the context is canceled. After a compaction, it starts a new watch.
func (t *traffic) follow(ctx context.Context, c *cluster, client *clientv3.Client, prefix string, reached *atomic.Int64) {
	for ctx.Err() == nil {
		w := &watch{prefix: prefix, from: max(t.first, t.last()-rand.N[int64](keptRevisions))}
		t.update(func() { t.watches = append(t.watches, w) })
		responses := client.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(w.from),
			clientv3.WithPrevKV(), clientv3.WithFragment(), clientv3.WithProgressNotify())
		for received := range responses {
			if received.CompactRevision != 0 {
				// The client then repeats the reason for which any earlier watch of the stream was refused.
				break
			} else if err := received.Err(); err != nil && ctx.Err() == nil {
				c.violate(watchEnds, "a watch of %s has ended: %v", prefix, err)
			} else if err == nil {
				w.responses = append(w.responses, response{eventsOf(received.Events), received.Header.Revision, time.Now()})
				reached.Store(received.Header.Revision)
				if received.IsProgressNotify() {
					t.notifications.Add(1)
				}
				if wasFragmented(received.Events) {
					t.fragmented.Add(1)
				}
			}
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// wasFragmented judges by the size of a response, because the client reassembles the fragments.
func wasFragmented(events []*clientv3.Event) bool {
	bytes := 0
	for _, e := range events {
		bytes += len(e.Kv.GetValue()) + len(e.PrevKv.GetValue())
	}
	return bytes > fragmentBytes
}

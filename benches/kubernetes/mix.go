package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// The traffic of a Kubernetes cluster. The intervals are those for one node of that cluster.
const (
	podsPerNode            = 10
	podBytes               = 15_000
	podInterval            = 20 * time.Second
	eventBytes             = 700
	eventInterval          = 20 * time.Second
	consistentReadInterval = 100 * time.Second

	// Besides Lease objects and pods, an API server caches many resources that rarely change.
	quietResources = 38
	quietObjects   = 20

	// Events share a lease for this long, or until it has this many events.
	eventLeaseReuse = time.Minute
	eventsPerLease  = 1000
	eventSeconds    = 3600

	progressInterval = 100 * time.Millisecond
	// Each API server lists every resource at this interval.
	listInterval    = 5 * time.Minute
	listPageObjects = 10_000

	// A store that has not completed its work this long after the end has not kept the schedule.
	overloadTimeout = 30 * time.Second
)

// A cache is the client that one API server uses for one resource, with the position of its watch.
type cache struct {
	client   *clientv3.Client
	resource *resource
	// Progress is requested for all watches that share this context.
	watching context.Context
	revision atomic.Int64
}

// mix sends everything that the API servers of a cluster send, on a fixed schedule. The result
// covers the writes and the consistent reads. If the store cannot keep up at all, or fails a request
// because of the load, its latency is reported as the time after which the phase gives up.
func (l *load) mix(ctx context.Context) (result, error) {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	leases, pods := newResource("leases", l.nodes, leaseBytes), newResource("pods", l.nodes*podsPerNode, podBytes)
	resources := []*resource{leases, pods}
	for number := range quietResources {
		resources = append(resources, newResource(fmt.Sprintf("kind-%d", number), quietObjects, objectBytes))
	}
	for _, r := range resources {
		if err := l.createAll(ctx, r); err != nil {
			return result{}, fmt.Errorf("cannot create the objects in %s: %w", r.prefix, err)
		}
	}
	var servers [apiServers][]*cache
	for server := range servers {
		for _, r := range resources {
			c, err := l.startCache(ctx, fail, r)
			if err != nil {
				return result{}, err
			}
			defer c.client.Close()
			servers[server] = append(servers[server], c)
		}
	}

	var measured latencies
	var running sync.WaitGroup
	overloaded := errors.New("overloaded")
	began := start()
	defer time.AfterFunc(l.duration+overloadTimeout, func() { fail(overloaded) }).Stop()
	launch := func(work func() error) {
		running.Go(func() {
			if err := work(); err != nil {
				fail(err)
			}
		})
	}
	every := func(interval time.Duration, step operation) {
		launch(func() error { return l.sustain(ctx, began, workers, interval/time.Duration(l.nodes), &measured, step) })
	}
	for index, interval := range []time.Duration{renewalInterval, podInterval} {
		every(interval, func(ctx context.Context, _ *clientv3.Client, turn int) error {
			c := servers[turn%apiServers][index]
			_, err := c.resource.write(ctx, c.client, turn%len(c.resource.keys))
			return err
		})
	}
	every(eventInterval, (&events{resource: newResource("events", 0, eventBytes)}).create)
	// The context of an operation ends with the schedule, which the last catchUp outlasts.
	every(consistentReadInterval, func(_ context.Context, _ *clientv3.Client, turn int) error {
		c := servers[turn%apiServers][turn%len(resources)]
		missing, err := c.client.Get(ctx, c.resource.prefix)
		if err == nil {
			// The watch's delay is bounded by the interval of the requests, so it is not part of the latency.
			launch(func() error { return c.catchUp(ctx, missing.Header.Revision) })
		}
		return err
	})
	// The lists are spread evenly, and even a short phase has one of them.
	spacing := listInterval / apiServers
	for turn, due := 0, min(spacing, l.duration)/2; due < l.duration; turn, due = turn+1, due+spacing {
		launch(func() error {
			time.Sleep(time.Until(began.Add(due)))
			return listAll(ctx, servers[turn%apiServers])
		})
	}
	running.Wait()
	switch err := context.Cause(ctx); {
	case err == nil:
		return measured.result(began)
	case err == overloaded || isOverload(err):
		return result{Operations: int64(len(measured.all)), Seconds: l.duration.Seconds(), P99Ms: milliseconds(overloadTimeout)}, nil
	default:
		return result{}, err
	}
}

// isOverload reports whether a store has refused or abandoned a request because of its load.
func isOverload(err error) bool {
	return slices.ContainsFunc([]error{
		rpctypes.ErrTimeout, rpctypes.ErrTimeoutDueToLeaderFail, rpctypes.ErrTimeoutWaitAppliedIndex,
		rpctypes.ErrTooManyRequests, rpctypes.ErrLeaderChanged, rpctypes.ErrNoLeader,
	}, func(known error) bool { return errors.Is(err, known) })
}

// startCache connects to all members, and watches a resource. A watch that breaks calls fail.
func (l *load) startCache(ctx context.Context, fail context.CancelCauseFunc, r *resource) (*cache, error) {
	client, err := l.connect(l.endpoints)
	if err != nil {
		return nil, err
	}
	current, err := client.Get(ctx, r.prefix)
	if err != nil {
		return nil, errors.Join(err, client.Close())
	}
	c := &cache{client: client, resource: r, watching: clientv3.WithRequireLeader(ctx)}
	c.revision.Store(current.Header.Revision)
	responses := client.Watch(c.watching, r.prefix, clientv3.WithPrefix(), clientv3.WithPrevKV(),
		clientv3.WithRev(current.Header.Revision+1), clientv3.WithProgressNotify())
	go func() {
		for response := range responses {
			if err := response.Err(); err != nil {
				fail(fmt.Errorf("watch: %w", err))
			} else if response.IsProgressNotify() {
				c.revision.Store(response.Header.Revision)
			} else {
				c.revision.Store(response.Events[len(response.Events)-1].Kv.ModRevision)
			}
		}
	}()
	return c, nil
}

// catchUp requests progress notifications until the watch has reached a revision.
func (c *cache) catchUp(ctx context.Context, revision int64) error {
	for c.revision.Load() < revision {
		if err := c.client.RequestProgress(c.watching); err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(progressInterval):
		}
	}
	return nil
}

// listAll reads each resource at the revision of its cache, as an API server does to check the cache.
func listAll(ctx context.Context, caches []*cache) error {
	for _, c := range caches {
		if err := c.resource.list(ctx, c.client, listPageObjects, c.revision.Load()); err != nil {
			return err
		}
	}
	return nil
}

// events creates objects that expire together with their lease.
type events struct {
	resource *resource
	mutex    sync.Mutex
	lease    clientv3.LeaseID
	granted  time.Time
	attached int
}

func (e *events) create(ctx context.Context, client *clientv3.Client, turn int) error {
	lease, err := e.attach(ctx, client)
	if err != nil {
		return err
	}
	key := fmt.Sprintf("%snamespace-%02d/event-%d", e.resource.prefix, turn%namespaces, turn)
	put := clientv3.OpPut(key, e.resource.value(), clientv3.WithLease(lease))
	_, err = client.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(key), "=", 0)).Then(put).Commit()
	return err
}

func (e *events) attach(ctx context.Context, client *clientv3.Client) (clientv3.LeaseID, error) {
	e.mutex.Lock()
	defer e.mutex.Unlock()
	if e.attached == eventsPerLease || time.Since(e.granted) >= eventLeaseReuse {
		granted, err := client.Grant(ctx, eventSeconds)
		if err != nil {
			return 0, err
		}
		e.lease, e.granted, e.attached = granted.ID, time.Now(), 0
	}
	e.attached++
	return e.lease, nil
}

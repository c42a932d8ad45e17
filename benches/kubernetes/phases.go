package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	pageObjects = 500
	// A list is repeated, and the median time is reported.
	lists = 5
	// Enough lists of keys that most of them are not the first one on their member.
	keyLists = 15
	// A kubelet renews its Lease object at this interval.
	renewalInterval = 10 * time.Second
	// Enough workers to keep the schedule of renewals while requests take 100 ms.
	renewalWorkers = 1024
)

// errDone ends a worker without an error.
var errDone = errors.New("done")

// repeat runs step on each of count workers until it returns errDone or until any worker fails.
func (l *load) repeat(ctx context.Context, count int, step func(context.Context, *clientv3.Client) error) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var running sync.WaitGroup
	for worker := range count {
		running.Go(func() {
			for {
				if err := step(ctx, l.clients[worker%len(l.clients)]); err != nil {
					if err != errDone {
						fail(err)
					}
					return
				}
			}
		})
	}
	running.Wait()
	return context.Cause(ctx)
}

func (l *load) createAll(ctx context.Context, r *resource) error {
	var next atomic.Int64
	return l.repeat(ctx, workers, func(ctx context.Context, client *clientv3.Client) error {
		number := int(next.Add(1)) - 1
		if number >= len(r.keys) {
			return errDone
		}
		_, err := r.write(ctx, client, number)
		return err
	})
}

// create creates every object.
func (l *load) create(ctx context.Context) (result, error) {
	began := start()
	err := l.createAll(ctx, l.objects)
	return result{Operations: int64(len(l.objects.keys)), Seconds: time.Since(began).Seconds()}, err
}

// update updates random objects as fast as the store allows.
func (l *load) update(ctx context.Context) (result, error) {
	return l.sustainWrites(ctx, l.objects, workers, func(time.Time) int { return rand.IntN(len(l.objects.keys)) })
}

// renewLeases creates the Lease objects, and then updates each of them once per renewal interval.
// If the store cannot keep the schedule, the result has fewer operations.
func (l *load) renewLeases(ctx context.Context) (result, error) {
	if err := l.createAll(ctx, l.leases); err != nil {
		return result{}, err
	}
	var next atomic.Int64
	count := len(l.leases.keys)
	return l.sustainWrites(ctx, l.leases, renewalWorkers, func(began time.Time) int {
		turn := int(next.Add(1)) - 1
		due := min(time.Duration(turn)*(renewalInterval/time.Duration(count)), l.duration)
		time.Sleep(time.Until(began.Add(due)))
		return turn % count
	})
}

// sustainWrites updates the objects that choose returns, while every client watches the resource
// and the history is compacted. The store's work for the watchers is part of the measurement, so
// the phase ends only when they have received every event.
func (l *load) sustainWrites(ctx context.Context, r *resource, count int, choose func(began time.Time) int) (result, error) {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	watchers, err := startWatchers(ctx, fail, l.clients, r.prefix)
	if err != nil {
		return result{}, err
	}
	go l.compactRegularly(ctx, fail, watchers)

	began := start()
	err = l.repeat(ctx, count, func(ctx context.Context, client *clientv3.Client) error {
		number := choose(began)
		if time.Since(began) >= l.duration {
			return errDone
		}
		revision, err := r.write(ctx, client, number)
		if revision != 0 {
			watchers.acknowledged(revision)
		}
		return err
	})
	if err != nil {
		return result{}, err
	}
	seconds := time.Since(began).Seconds()
	lag, err := watchers.finish(ctx)
	return result{Operations: watchers.writes(), Seconds: seconds, WatchLagMs: lag.Seconds() * 1e3}, err
}

// compactRegularly compacts the revisions that are older than one interval, as an API server does.
// It spares the revisions that a watcher still needs, so that a slow watcher shows up as lag and
// does not end the run.
func (l *load) compactRegularly(ctx context.Context, fail context.CancelCauseFunc, watchers *watchers) {
	var compacted, previous int64
	for ticks := time.Tick(l.compactionInterval); ; previous = watchers.slowest() {
		select {
		case <-ctx.Done():
			return
		case <-ticks:
		}
		if previous > compacted {
			if _, err := l.clients[0].Compact(ctx, previous); err != nil {
				fail(fmt.Errorf("compaction: %w", err))
			}
			compacted = previous
		}
	}
}

// get reads random objects with linearizable reads.
func (l *load) get(ctx context.Context) (result, error) {
	var gets atomic.Int64
	began := start()
	err := l.repeat(ctx, workers, func(ctx context.Context, client *clientv3.Client) error {
		if time.Since(began) >= l.duration {
			return errDone
		}
		key := l.objects.keys[rand.IntN(len(l.objects.keys))]
		response, err := client.Get(ctx, key)
		if err == nil && (len(response.Kvs) != 1 || len(response.Kvs[0].Value) != objectBytes) {
			err = fmt.Errorf("%s has no value of %d bytes", key, objectBytes)
		}
		gets.Add(1)
		return err
	})
	return result{Operations: gets.Load(), Seconds: time.Since(began).Seconds()}, err
}

// list reads all objects in pages, at the revision of the first page.
func (l *load) list(ctx context.Context) (result, error) {
	end := clientv3.WithRange(clientv3.GetPrefixRangeEnd(l.objects.prefix))
	return l.timeLists(lists, func(client *clientv3.Client) (listed int, err error) {
		key, revision := l.objects.prefix, int64(0)
		for {
			page, err := client.Get(ctx, key, end, clientv3.WithLimit(pageObjects), clientv3.WithRev(revision))
			if err != nil {
				return 0, err
			}
			if listed += len(page.Kvs); !page.More {
				return listed, nil
			}
			if key = string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"; revision == 0 {
				revision = page.Header.Revision
			}
		}
	})
}

// listKeysOnce measures the first list of keys, which finds nothing in a cache.
func (l *load) listKeysOnce(ctx context.Context) (result, error) {
	return l.timeKeyLists(ctx, 1)
}

// listKeys measures lists of keys that are repeated, as those of an API server are every minute.
func (l *load) listKeys(ctx context.Context) (result, error) {
	return l.timeKeyLists(ctx, keyLists)
}

// timeKeyLists reads the keys of all objects with one request, as an API server does for its statistics.
func (l *load) timeKeyLists(ctx context.Context, rounds int) (result, error) {
	return l.timeLists(rounds, func(client *clientv3.Client) (int, error) {
		response, err := client.Get(ctx, l.objects.prefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
		if err != nil {
			return 0, err
		}
		return len(response.Kvs), nil
	})
}

// timeLists reports the median time of several lists as the time of one operation.
func (l *load) timeLists(rounds int, list func(*clientv3.Client) (int, error)) (result, error) {
	var times []time.Duration
	start()
	for round := range rounds {
		began := time.Now()
		listed, err := list(l.clients[round%len(l.clients)])
		if err != nil {
			return result{}, err
		}
		if listed != len(l.objects.keys) {
			return result{}, fmt.Errorf("%d of %d objects were listed", listed, len(l.objects.keys))
		}
		times = append(times, time.Since(began))
	}
	slices.Sort(times)
	return result{Operations: 1, Seconds: times[rounds/2].Seconds()}, nil
}

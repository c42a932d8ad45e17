package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	pageObjects = 500
	// A list is repeated, and the median time is reported.
	lists = 5
	// The updates per second on a fixed schedule, which both stores keep easily.
	pacedUpdates = 500
	// A kubelet renews its Lease object at this interval.
	renewalInterval = 10 * time.Second
	// Enough workers to keep the schedule of renewals while requests take 100 ms.
	renewalWorkers = 1024
)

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
	return l.sustainWrites(ctx, l.objects, workers, asFastAsPossible, randomOf(l.objects))
}

// updateOnSchedule updates random objects at a fixed rate.
func (l *load) updateOnSchedule(ctx context.Context) (result, error) {
	return l.sustainWrites(ctx, l.objects, workers, time.Second/pacedUpdates, randomOf(l.objects))
}

func randomOf(r *resource) func(int) int {
	return func(int) int { return rand.IntN(len(r.keys)) }
}

// renewLeases creates the Lease objects, and then updates each of them once per renewal interval.
// If the store cannot keep the schedule, the result has fewer operations.
func (l *load) renewLeases(ctx context.Context) (result, error) {
	if err := l.createAll(ctx, l.leases); err != nil {
		return result{}, err
	}
	count := len(l.leases.keys)
	inTurn := func(turn int) int { return turn % count }
	return l.sustainWrites(ctx, l.leases, renewalWorkers, renewalInterval/time.Duration(count), inTurn)
}

// sustainWrites updates the objects that choose returns, while every client watches the resource
// and the history is compacted. The store's work for the watchers is part of the measurement, so
// the phase ends only when they have received every event.
func (l *load) sustainWrites(ctx context.Context, r *resource, count int, interval time.Duration, choose func(turn int) int) (result, error) {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	watchers, err := startWatchers(ctx, fail, l.clients, r.prefix)
	if err != nil {
		return result{}, err
	}
	go l.compactRegularly(ctx, fail, watchers)

	measured, err := l.measure(ctx, count, interval, func(ctx context.Context, client *clientv3.Client, turn int) error {
		revision, err := r.write(ctx, client, choose(turn))
		if revision != 0 {
			watchers.acknowledged(revision)
		}
		return err
	})
	if err != nil {
		return result{}, err
	}
	lag, err := watchers.finish(ctx)
	measured.Operations, measured.WatchLagMs = watchers.writes(), milliseconds(lag)
	return measured, err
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
	return l.measure(ctx, workers, asFastAsPossible, func(ctx context.Context, client *clientv3.Client, _ int) error {
		key := l.objects.keys[rand.IntN(len(l.objects.keys))]
		response, err := client.Get(ctx, key)
		if err == nil && (len(response.Kvs) != 1 || len(response.Kvs[0].Value) != objectBytes) {
			err = fmt.Errorf("%s has no value of %d bytes", key, objectBytes)
		}
		return err
	})
}

// list reports the median time of several lists of all objects as the time of one operation.
func (l *load) list(ctx context.Context) (result, error) {
	var times []time.Duration
	start()
	for round := range lists {
		began := time.Now()
		if err := l.objects.list(ctx, l.clients[round%len(l.clients)], pageObjects, 0); err != nil {
			return result{}, err
		}
		times = append(times, time.Since(began))
	}
	slices.Sort(times)
	return result{Operations: 1, Seconds: times[lists/2].Seconds()}, nil
}

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	victimKey = "/victim/key"
	// Puts and gets alternate, so there are 50 of each per second.
	requestInterval = 10 * time.Millisecond
	// This is the default timeout of etcdctl.
	requestTimeout = 5 * time.Second
	setupTimeout   = 20 * time.Second
	// The client connects to all nodes during this time.
	victimWarmUp = 500 * time.Millisecond
)

// A victim is a well-behaved client. It holds a lock, watches a key, sends requests on a fixed
// schedule, and probes the nodes.
//
// It starts before its neighbour, and every failure counts. Latencies count only after the cue,
// which comes when the neighbour has used up a limit or when its delete has been applied.
type victim struct {
	client *clientv3.Client
	events *eventLedger
	// The time of the cue, or nil before it.
	measuredFrom atomic.Pointer[time.Time]
	measured     latencies

	failedRequests, failedProbes, lostLocks, lostEvents failureCounter
	failedConnections, failedWatches, failedLocks       failureCounter
}

type victimReport struct {
	P50Ms    float64             `json:"p50_ms"`
	P99Ms    float64             `json:"p99_ms"`
	Failures map[string]failures `json:"failures"`
}

func (l *load) playVictim(ctx context.Context) (victimReport, error) {
	client, err := l.connect(l.endpoints)
	if err != nil {
		return victimReport{}, err
	}
	prober, err := l.newProber()
	if err != nil {
		return victimReport{}, err
	}
	setup, cancel := context.WithTimeout(ctx, setupTimeout)
	defer cancel()
	held, err := acquireLock(setup, client, "/victim/lock")
	if err != nil {
		return victimReport{}, fmt.Errorf("lock: %w", err)
	}
	responses, err := openWatch(ctx, client, victimKey)
	if err != nil {
		return victimReport{}, fmt.Errorf("watch: %w", err)
	}
	v := &victim{client: client, events: newEventLedger(responses)}

	requests, abandon := context.WithCancel(ctx)
	defer abandon()
	schedule, stop := context.WithCancel(ctx)
	defer stop()
	var running sync.WaitGroup
	running.Go(func() {
		onSchedule(schedule, requestInterval, func(turn int, due time.Time) { v.request(requests, turn, due) })
	})
	running.Go(func() {
		onSchedule(schedule, probeInterval/time.Duration(len(l.endpoints)), func(turn int, _ time.Time) {
			v.failedProbes.add(prober.probe(l.endpoints[turn%len(l.endpoints)]))
		})
	})
	time.Sleep(victimWarmUp)
	if err := reach("ready"); err != nil {
		return victimReport{}, err
	}
	v.measuredFrom.Store(new(time.Now()))
	time.Sleep(l.duration)
	stop()

	defer time.AfterFunc(requestTimeout, abandon).Stop()
	l.checkNewResources(ctx, v)
	running.Wait()
	running.Go(func() { v.events.settle(&v.lostEvents) })
	v.release(ctx, held)
	running.Wait()
	return v.report()
}

// onSchedule starts step at each interval until ctx ends, and then waits for the steps in progress.
// Each step has its own goroutine, so that a slow response does not delay the next request.
func onSchedule(ctx context.Context, interval time.Duration, step func(turn int, due time.Time)) {
	var running sync.WaitGroup
	defer running.Wait()
	for turn, due := 0, time.Now(); ; turn, due = turn+1, due.Add(interval) {
		select {
		case <-ctx.Done():
			return
		case <-time.After(time.Until(due)):
			running.Go(func() { step(turn, due) })
		}
	}
}

// request sends a put or a get. A request that is due before the cue may have to wait for a large
// delete, so it has no timeout of its own.
func (v *victim) request(ctx context.Context, turn int, due time.Time) {
	if from := v.measuredFrom.Load(); from != nil && !due.Before(*from) {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, requestTimeout)
		defer cancel()
		// Failed requests count too, or timeouts would improve the percentiles.
		defer func() { v.measured.add(time.Since(due)) }()
	}
	if turn%2 == 1 {
		_, err := v.client.Get(ctx, victimKey)
		v.failedRequests.add(err)
		return
	}
	put, err := v.client.Put(ctx, victimKey, strconv.Itoa(turn))
	v.failedRequests.add(err)
	if err == nil {
		v.events.expect(put.Header.Revision)
	}
}

func (v *victim) release(ctx context.Context, held lock) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if err := held.release(ctx); errors.Is(err, errLockLost) {
		v.lostLocks.add(err)
	} else {
		v.failedRequests.add(err)
	}
}

// report must be called after the last request has ended.
func (v *victim) report() (victimReport, error) {
	all := v.measured.all
	if len(all) == 0 {
		return victimReport{}, errors.New("no request was due; choose a longer duration")
	}
	slices.Sort(all)
	return victimReport{
		P50Ms: milliseconds(all[len(all)/2]),
		P99Ms: milliseconds(all[len(all)*99/100]),
		Failures: map[string]failures{
			"request": v.failedRequests.total(), "probe": v.failedProbes.total(),
			"lost_lock": v.lostLocks.total(), "lost_event": v.lostEvents.total(),
			"new_connection": v.failedConnections.total(), "new_watch": v.failedWatches.total(),
			"new_lock": v.failedLocks.total(),
		},
	}, nil
}

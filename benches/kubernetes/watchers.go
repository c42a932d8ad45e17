package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// The percentile of the lag is computed for each period, so that a bad period is not hidden.
	lagPeriod = 10 * time.Second
	// How long the watchers may take to receive the last event.
	catchUpTimeout = 10 * time.Minute
)

// watchers has one watch for each client. It checks that each watch receives every revision in
// order, and measures its lag: the time from a write's response to the arrival of its event.
type watchers struct {
	began time.Time
	// The first revision that is watched. Every later revision is one write of the load.
	first int64

	mutex sync.Mutex
	// These times are relative to `began`, and indexed by the revision minus `first`.
	responses []time.Duration
	arrivals  [][]time.Duration
}

// startWatchers returns when every watch is established. A watch that breaks calls fail.
func startWatchers(ctx context.Context, fail context.CancelCauseFunc, clients []*clientv3.Client, prefix string) (*watchers, error) {
	current, err := clients[0].Get(ctx, prefix)
	if err != nil {
		return nil, err
	}
	w := &watchers{began: time.Now(), first: current.Header.Revision + 1, arrivals: make([][]time.Duration, len(clients))}
	for number, client := range clients {
		responses := client.Watch(clientv3.WithRequireLeader(ctx), prefix, clientv3.WithPrefix(), clientv3.WithPrevKV(),
			clientv3.WithRev(w.first), clientv3.WithProgressNotify(), clientv3.WithCreatedNotify())
		if created := <-responses; !created.Created {
			return nil, fmt.Errorf("the watch was not created: %v", created.Err())
		}
		go func() { fail(w.receive(number, responses)) }()
	}
	return w, nil
}

func (w *watchers) receive(number int, responses clientv3.WatchChan) error {
	next := w.first
	for response := range responses {
		if err := response.Err(); err != nil {
			return fmt.Errorf("watch: %w", err)
		}
		now := time.Since(w.began)
		for _, event := range response.Events {
			if event.Kv.ModRevision != next || event.PrevKv == nil || event.PrevKv.Version != event.Kv.Version-1 {
				return fmt.Errorf("a watch expected revision %d with its previous value, but got revision %d", next, event.Kv.ModRevision)
			}
			next++
		}
		w.mutex.Lock()
		for range response.Events {
			w.arrivals[number] = append(w.arrivals[number], now)
		}
		w.mutex.Unlock()
	}
	return errors.New("a watch has ended")
}

// acknowledged records the response to a write.
func (w *watchers) acknowledged(revision int64) {
	now, index := time.Since(w.began), int(revision-w.first)
	w.mutex.Lock()
	defer w.mutex.Unlock()
	for len(w.responses) <= index {
		w.responses = append(w.responses, 0)
	}
	w.responses[index] = now
}

// writes returns the number of acknowledged writes, once no write is in progress.
func (w *watchers) writes() int64 {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	return int64(len(w.responses))
}

// slowest returns the last revision that every watch has received.
func (w *watchers) slowest() int64 {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	received := len(w.arrivals[0])
	for _, arrivals := range w.arrivals {
		received = min(received, len(arrivals))
	}
	return w.first + int64(received) - 1
}

// finish waits for the remaining events, and returns the highest 99th percentile of the lag.
func (w *watchers) finish(ctx context.Context) (time.Duration, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, catchUpTimeout, errors.New("the watchers did not catch up"))
	defer cancel()
	for w.slowest() < w.first+w.writes()-1 {
		select {
		case <-ctx.Done():
			return 0, context.Cause(ctx)
		case <-time.After(5 * time.Millisecond):
		}
	}
	w.mutex.Lock()
	defer w.mutex.Unlock()
	periods := map[time.Duration][]time.Duration{}
	for index, response := range w.responses {
		// The responses that arrive just after the end belong to the last whole period.
		period := min(response/lagPeriod, max(0, w.responses[len(w.responses)-1]/lagPeriod-1))
		for _, arrivals := range w.arrivals {
			periods[period] = append(periods[period], max(0, arrivals[index]-response))
		}
	}
	var highest time.Duration
	for _, lags := range periods {
		slices.Sort(lags)
		highest = max(highest, lags[len(lags)*99/100])
	}
	return highest, nil
}

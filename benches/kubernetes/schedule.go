package main

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// With this interval, each worker starts an operation as soon as its previous one has ended.
const asFastAsPossible time.Duration = 0

// errDone ends a worker without an error.
var errDone = errors.New("done")

// An operation is numbered by its turn, which counts from zero over all workers.
type operation func(ctx context.Context, client *clientv3.Client, turn int) error

// latencies collects the latencies of operations from several goroutines.
type latencies struct {
	mutex sync.Mutex
	all   []time.Duration
}

func (l *latencies) add(latency time.Duration) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.all = append(l.all, latency)
}

// result must be called after the last operation has ended.
func (l *latencies) result(began time.Time) (result, error) {
	seconds := time.Since(began).Seconds()
	if len(l.all) == 0 {
		return result{}, errors.New("no operation has ended; choose a longer duration")
	}
	slices.Sort(l.all)
	return result{Operations: int64(len(l.all)), Seconds: seconds, P99Ms: milliseconds(l.all[len(l.all)*99/100])}, nil
}

func milliseconds(duration time.Duration) float64 {
	return duration.Seconds() * 1e3
}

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

// measure is a phase that consists of one kind of operation.
func (l *load) measure(ctx context.Context, count int, interval time.Duration, step operation) (result, error) {
	var measured latencies
	began := start()
	if err := l.sustain(ctx, began, count, interval, &measured, step); err != nil {
		return result{}, err
	}
	return measured.result(began)
}

// sustain starts an operation at each interval on one of count workers, until the phase ends.
func (l *load) sustain(ctx context.Context, began time.Time, count int, interval time.Duration, measured *latencies, step operation) error {
	var next atomic.Int64
	return l.repeat(ctx, count, func(ctx context.Context, client *clientv3.Client) error {
		turn, due := next.Add(1)-1, time.Now()
		if interval != asFastAsPossible {
			due = began.Add(min(time.Duration(turn)*interval, l.duration))
			time.Sleep(time.Until(due))
		}
		if time.Since(began) >= l.duration {
			return errDone
		}
		err := step(ctx, client, int(turn))
		measured.add(time.Since(due))
		return err
	})
}

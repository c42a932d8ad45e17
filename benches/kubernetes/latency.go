package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const (
	// These rates are per member.
	putsPerSecond, getsPerSecond, renewalsPerSecond = 50, 50, 7

	stampBytes = 256
	// A contender has this much time to start waiting, in addition to several times the duration of a Lock.
	// etcd serves a watch from an earlier revision only at its next tick of 100 ms.
	contentionMargin = 150 * time.Millisecond
)

// A percentile is one row in the report of the phase latency.
type percentile struct {
	Name string  `json:"name"`
	Ms   float64 `json:"ms"`
}

// A position collects the latencies at the leader, or those at all followers.
type position struct {
	name                                    string
	puts, gets, events, renewals, handovers latencies
}

// A localClient uses only one member.
type localClient struct {
	*clientv3.Client
	*position
	key        string
	leaderPuts clientv3.WatchChan
	// A session of its own gives each contender a different key in the lock's queue.
	contenders [2]*concurrency.Session
}

// latency times each kind of operation at each member under a light load. The first endpoint is the leader.
func (l *load) latency(ctx context.Context) (result, error) {
	ctx, cancel := context.WithTimeout(ctx, l.duration+overloadTimeout)
	defer cancel()
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	positions := []*position{{name: "the leader"}, {name: "a follower"}}
	var clients []*localClient
	for member, endpoint := range l.endpoints {
		client, err := l.connect([]string{endpoint})
		if err != nil {
			return result{}, err
		}
		defer client.Close()
		local := &localClient{Client: client, position: positions[min(member, 1)], key: latencyKey(member)}
		if err := local.prepare(ctx); err != nil {
			return result{}, err
		}
		clients = append(clients, local)
	}

	began := start()
	run := &openLoop{began: began, end: began.Add(l.duration), fail: fail}
	for _, client := range clients {
		client.join(ctx, run)
	}
	run.tasks.Wait()
	if err := context.Cause(ctx); err != nil {
		return result{}, err
	}
	return summarize(positions, began)
}

func latencyKey(member int) string { return fmt.Sprint("/latency/", member) }

func (c *localClient) prepare(ctx context.Context) (err error) {
	for index := range c.contenders {
		if c.contenders[index], err = concurrency.NewSession(c.Client, concurrency.WithContext(ctx)); err != nil {
			return err
		}
	}
	c.leaderPuts, err = openWatch(ctx, c.Client, latencyKey(0))
	return err
}

func (c *localClient) join(ctx context.Context, run *openLoop) {
	run.pace(ctx, putsPerSecond, &c.puts, func() error {
		// The value tells the watchers when the put began.
		_, err := c.Put(ctx, c.key, fmt.Sprintf("%0*d", stampBytes, time.Since(run.began)))
		return err
	})
	run.pace(ctx, getsPerSecond, &c.gets, func() error {
		_, err := c.Get(ctx, c.key)
		return err
	})
	run.pace(ctx, renewalsPerSecond, &c.renewals, func() error {
		_, err := c.KeepAliveOnce(ctx, c.contenders[0].Lease())
		return err
	})
	run.spawn(func() error { return c.timeEvents(run) })
	run.spawn(func() (err error) {
		for err == nil && time.Now().Before(run.end) {
			err = c.timeHandover(ctx)
		}
		return err
	})
}

// timeEvents measures from the start of each put at the leader until its event arrives.
func (c *localClient) timeEvents(run *openLoop) error {
	for ended := time.After(time.Until(run.end)); ; {
		select {
		case <-ended:
			return nil
		case response, isOpen := <-c.leaderPuts:
			if !isOpen || response.Err() != nil {
				return cmp.Or(response.Err(), errors.New("the watch has ended"))
			}
			for _, event := range response.Events {
				stamp, err := strconv.ParseInt(string(event.Kv.Value), 10, 64)
				if err != nil {
					return err
				}
				c.events.add(time.Since(run.began) - time.Duration(stamp))
			}
		}
	}
}

// timeHandover measures how long a waiting contender needs to get a lock once its release has begun.
func (c *localClient) timeHandover(ctx context.Context) error {
	first := concurrency.NewMutex(c.contenders[0], c.key)
	second := concurrency.NewMutex(c.contenders[1], c.key)
	began := time.Now()
	if err := first.Lock(ctx); err != nil {
		return err
	}
	var released time.Time
	unlocked := make(chan error, 1)
	time.AfterFunc(4*time.Since(began)+contentionMargin, func() {
		released = time.Now()
		unlocked <- first.Unlock(ctx)
	})
	err := second.Lock(ctx)
	acquired := time.Now()
	if err := cmp.Or(<-unlocked, err); err != nil {
		return err
	}
	c.handovers.add(acquired.Sub(released))
	return second.Unlock(ctx)
}

// An openLoop starts operations without waiting for earlier ones.
type openLoop struct {
	began, end time.Time
	fail       context.CancelCauseFunc
	tasks      sync.WaitGroup
}

func (o *openLoop) spawn(task func() error) {
	o.tasks.Go(func() {
		if err := task(); err != nil {
			o.fail(err)
		}
	})
}

// pace starts requests as a Poisson process, because fixed intervals could fall into step with the round trips.
func (o *openLoop) pace(ctx context.Context, perSecond float64, measured *latencies, request func() error) {
	o.tasks.Go(func() {
		for due := o.began; due.Before(o.end) && ctx.Err() == nil; {
			time.Sleep(time.Until(due))
			o.spawn(func() error {
				sent := time.Now()
				err := request()
				measured.add(time.Since(sent))
				return err
			})
			due = due.Add(time.Duration(rand.ExpFloat64() * float64(time.Second) / perSecond))
		}
	})
}

func summarize(positions []*position, began time.Time) (result, error) {
	summary := result{Seconds: time.Since(began).Seconds()}
	for _, p := range positions {
		// Only puts and gets are frequent enough for a 99th percentile.
		for _, kind := range []struct {
			name     string
			times    []time.Duration
			percents []int
		}{
			{"gets", p.gets.all, []int{50, 99}},
			{"puts", p.puts.all, []int{50, 99}},
			{"events", p.events.all, []int{50}},
			{"lease renewals", p.renewals.all, []int{50}},
			{"lock handovers", p.handovers.all, []int{50}},
		} {
			if len(kind.times) == 0 {
				return result{}, fmt.Errorf("there were no %s at %s; choose a longer duration", kind.name, p.name)
			}
			slices.Sort(kind.times)
			summary.Operations += int64(len(kind.times))
			for _, percent := range kind.percents {
				name := fmt.Sprintf("p%d of %s at %s", percent, kind.name, p.name)
				summary.Percentiles = append(summary.Percentiles, percentile{name, milliseconds(kind.times[len(kind.times)*percent/100])})
			}
		}
	}
	return summary, nil
}

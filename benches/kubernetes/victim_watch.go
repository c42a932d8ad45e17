package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const settleInterval = 10 * time.Millisecond

// openWatch returns when the store has confirmed the watch. The watch lasts until ctx ends.
func openWatch(ctx context.Context, client *clientv3.Client, key string) (clientv3.WatchChan, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer time.AfterFunc(requestTimeout, func() { cancel(context.DeadlineExceeded) }).Stop()
	responses := client.Watch(ctx, key, clientv3.WithCreatedNotify())
	if first := <-responses; !first.Created || first.Err() != nil {
		return nil, cmp.Or(first.Err(), context.Cause(ctx), errors.New("the watch was not created"))
	}
	return responses, nil
}

// An eventLedger compares the acknowledged puts of a key with the events of a watch on that key.
type eventLedger struct {
	mutex    sync.Mutex
	expected []int64
	received map[int64]bool
}

func newEventLedger(responses clientv3.WatchChan) *eventLedger {
	ledger := &eventLedger{received: map[int64]bool{}}
	go func() {
		for response := range responses {
			ledger.mutex.Lock()
			for _, event := range response.Events {
				ledger.received[event.Kv.ModRevision] = true
			}
			ledger.mutex.Unlock()
		}
	}()
	return ledger
}

func (l *eventLedger) expect(revision int64) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.expected = append(l.expected, revision)
}

// settle waits for late events, and adds the events that do not arrive to lost.
func (l *eventLedger) settle(lost *failureCounter) {
	for began := time.Now(); len(l.missing()) > 0 && time.Since(began) < requestTimeout; {
		time.Sleep(settleInterval)
	}
	for _, revision := range l.missing() {
		lost.add(fmt.Errorf("the event of revision %d did not arrive", revision))
	}
}

func (l *eventLedger) missing() []int64 {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	return slices.DeleteFunc(slices.Clone(l.expected), func(revision int64) bool { return l.received[revision] })
}

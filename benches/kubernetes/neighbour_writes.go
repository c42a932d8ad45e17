package main

import (
	"context"
	"math/rand/v2"
	"time"
)

const (
	floodWriters = 1000
	floodKeys    = 10_000

	separateWriters  = 300
	impatientWriters = 50
	impatientTimeout = 20 * time.Millisecond
)

func (l *load) floodWrites(valueBytes int) func(context.Context, *tally) error {
	return func(ctx context.Context, achieved *tally) error {
		value := randomValues(valueBytes)
		achieved.flood(floodWriters, func(worker int) error {
			_, err := l.clients[worker%len(l.clients)].Put(ctx, neighbourKey(rand.IntN(floodKeys)), value())
			return err
		})
		return nil
	}
}

// floodOnOwnConnections runs writers of 16 kB that look like many programs behind one proxy.
func (l *load) floodOnOwnConnections(ctx context.Context, achieved *tally) error {
	value := randomValues(16_000)
	for writer := range separateWriters {
		client, err := l.connect([]string{l.endpoints[writer%len(l.endpoints)]})
		if err != nil {
			return err
		}
		achieved.flood(1, func(int) error {
			_, err := client.Put(ctx, neighbourKey(rand.IntN(floodKeys)), value())
			return err
		})
	}
	return nil
}

// abandonWrites sends the next put of 100 kB when the last one takes too long, so the store cannot slow it down.
func (l *load) abandonWrites(ctx context.Context, achieved *tally) error {
	value := randomValues(100_000)
	achieved.flood(impatientWriters, func(worker int) error {
		ctx, cancel := context.WithTimeout(ctx, impatientTimeout)
		defer cancel()
		_, err := l.clients[worker%len(l.clients)].Put(ctx, neighbourKey(rand.IntN(floodKeys)), value())
		return err
	})
	return nil
}

// floodRenewals renews one lease without a pause. Renewals bypass the admission of writes.
func (l *load) floodRenewals(ctx context.Context, achieved *tally) error {
	lease, err := l.clients[0].Grant(ctx, leakedLeaseSeconds)
	if err != nil {
		return err
	}
	achieved.flood(floodWriters, func(worker int) error {
		_, err := l.clients[worker%len(l.clients)].KeepAliveOnce(ctx, lease.ID)
		return err
	})
	return nil
}

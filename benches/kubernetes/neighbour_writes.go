package main

import (
	"context"
	"math/rand/v2"
)

const (
	floodWriters = 1000
	floodKeys    = 10_000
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

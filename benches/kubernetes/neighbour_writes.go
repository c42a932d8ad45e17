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

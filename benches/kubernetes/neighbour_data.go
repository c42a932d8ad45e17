package main

import (
	"context"
	cryptorand "crypto/rand"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	neighbourPrefix = "/neighbour/"
	// etcd allows at most 128 operations in a transaction.
	putsPerTransaction = 125
	fillWorkers        = 24
	// A transaction that fails is retried for this long.
	fillTimeout = 30 * time.Second
	// The time allowed for the store's background work after the keys are written.
	fillSettling   = 3 * time.Second
	valuePoolBytes = 1 << 20
)

var neighbourRangeEnd = []byte(clientv3.GetPrefixRangeEnd(neighbourPrefix))

func neighbourKey(number int) string {
	return fmt.Sprintf("%s%07d", neighbourPrefix, number)
}

// randomValues returns a source of values that do not compress, and that differ from each other.
func randomValues(bytes int) func() string {
	random := make([]byte, valuePoolBytes+bytes)
	cryptorand.Read(random)
	pool := string(random)
	return func() string { return pool[rand.IntN(valuePoolBytes):][:bytes] }
}

// fill writes keys under the neighbour's prefix.
func (l *load) fill(ctx context.Context, keys, valueBytes int) error {
	value := randomValues(valueBytes)
	var next atomic.Int64
	err := l.repeat(ctx, fillWorkers, func(ctx context.Context, client *clientv3.Client) error {
		first := int(next.Add(1)-1) * putsPerTransaction
		if first >= keys {
			return errDone
		}
		var puts []clientv3.Op
		for number := first; number < min(first+putsPerTransaction, keys); number++ {
			puts = append(puts, clientv3.OpPut(neighbourKey(number), value()))
		}
		ctx, cancel := context.WithTimeout(ctx, fillTimeout)
		defer cancel()
		for {
			if _, err := client.Txn(ctx).Then(puts...).Commit(); err == nil || ctx.Err() != nil {
				return err
			}
			time.Sleep(errorPause)
		}
	})
	if err != nil {
		return fmt.Errorf("cannot write the keys: %w", err)
	}
	time.Sleep(fillSettling)
	return nil
}

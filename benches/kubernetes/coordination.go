package main

import (
	"context"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const (
	leaseHolders = 64
	contenders   = 16
	leaseSeconds = 60
)

// keepAlive renews leases as fast as the store allows.
func (l *load) keepAlive(ctx context.Context) (result, error) {
	idle := make(chan clientv3.LeaseID, leaseHolders)
	for range leaseHolders {
		granted, err := l.clients[0].Grant(ctx, leaseSeconds)
		if err != nil {
			return result{}, err
		}
		idle <- granted.ID
	}
	return l.measure(ctx, leaseHolders, asFastAsPossible, func(ctx context.Context, client *clientv3.Client, _ int) error {
		id := <-idle
		defer func() { idle <- id }()
		_, err := client.KeepAliveOnce(ctx, id)
		return err
	})
}

// mutex passes one lock from contender to contender.
func (l *load) mutex(ctx context.Context) (result, error) {
	return l.lockAndUnlock(ctx, contenders, 1)
}

// separateLocks gives each of many workers a mutex of its own.
func (l *load) separateLocks(ctx context.Context) (result, error) {
	const workers = 100
	return l.lockAndUnlock(ctx, workers, workers)
}

func (l *load) lockAndUnlock(ctx context.Context, contenders, locks int) (result, error) {
	idle := make(chan *concurrency.Mutex, contenders)
	for contender := range contenders {
		session, err := concurrency.NewSession(l.clients[contender%len(l.clients)], concurrency.WithTTL(leaseSeconds))
		if err != nil {
			return result{}, err
		}
		defer session.Close()
		idle <- concurrency.NewMutex(session, fmt.Sprint("/lock", contender%locks))
	}
	return l.measure(ctx, contenders, asFastAsPossible, func(ctx context.Context, _ *clientv3.Client, _ int) error {
		mutex := <-idle
		defer func() { idle <- mutex }()
		if err := mutex.Lock(ctx); err != nil {
			return err
		}
		return mutex.Unlock(ctx)
	})
}

// queue appends a key, reads the first key, and deletes the appended key. The queue stays short,
// but it lies behind all keys that were ever deleted.
func (l *load) queue(ctx context.Context) (result, error) {
	const prefix = "/queue/"
	return l.measure(ctx, contenders, asFastAsPossible, func(ctx context.Context, client *clientv3.Client, turn int) error {
		key := fmt.Sprintf("%s%d-%d", prefix, time.Now().UnixNano(), turn)
		if _, err := client.Put(ctx, key, "task"); err != nil {
			return err
		}
		first, err := client.Get(ctx, prefix, clientv3.WithFirstKey()...)
		if err != nil {
			return err
		}
		if len(first.Kvs) != 1 || string(first.Kvs[0].Key) > key || first.Count > contenders {
			return fmt.Errorf("a queue that contains %s begins with %v and has %d keys", key, first.Kvs, first.Count)
		}
		_, err = client.Delete(ctx, key)
		return err
	})
}

package main

import (
	"context"
	"errors"
	"fmt"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const lockSeconds = 5

var errLockLost = errors.New("the lock was lost")

// A lock is a mutex with a lease of its own, which the client renews.
type lock struct {
	session *concurrency.Session
	mutex   *concurrency.Mutex
}

func acquireLock(ctx context.Context, client *clientv3.Client, name string) (lock, error) {
	// A session that grants its own lease would stop renewing it when ctx ends.
	granted, err := client.Grant(ctx, lockSeconds)
	if err != nil {
		return lock{}, err
	}
	session, err := concurrency.NewSession(client, concurrency.WithLease(granted.ID))
	if err != nil {
		return lock{}, err
	}
	mutex := concurrency.NewMutex(session, name)
	return lock{session, mutex}, mutex.TryLock(ctx)
}

// release returns errLockLost if either the client or the store considers the lease expired.
func (l lock) release(ctx context.Context) error {
	select {
	case <-l.session.Done():
		return fmt.Errorf("%w: its lease was not renewed in time", errLockLost)
	default:
	}
	client := l.session.Client()
	// A transaction without operations is not linearizable, so it could miss a new lock.
	owned, err := client.Txn(ctx).If(l.mutex.IsOwner()).Then(clientv3.OpGet(l.mutex.Key())).Commit()
	if err != nil {
		return err
	}
	if !owned.Succeeded {
		return fmt.Errorf("%w: its key was deleted", errLockLost)
	}
	_, err = client.Revoke(ctx, l.session.Lease())
	return err
}

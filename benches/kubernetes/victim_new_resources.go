package main

import (
	"cmp"
	"context"
	"errors"
	"sync"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// checkNewResources asks for a new connection to each node, a new watch and a new lock, because a
// leak does not affect the resources that the victim already holds. The watch and the lock use the
// established client, so that a refused connection does not hide their outcome.
func (l *load) checkNewResources(ctx context.Context, v *victim) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	var running sync.WaitGroup
	for _, endpoint := range l.endpoints {
		running.Go(func() { v.failedConnections.add(l.readThrough(ctx, endpoint)) })
	}
	running.Go(func() { v.failedWatches.add(checkNewWatch(ctx, v.client)) })
	running.Go(func() { v.failedLocks.add(checkNewLock(ctx, v.client)) })
	running.Wait()
}

// readThrough makes a linearizable read on a new connection to one node.
func (l *load) readThrough(ctx context.Context, endpoint string) error {
	client, err := l.connect([]string{endpoint})
	if err != nil {
		return err
	}
	defer client.Close()
	_, err = client.Get(ctx, victimKey)
	return err
}

func checkNewWatch(ctx context.Context, client *clientv3.Client) error {
	const key = "/victim/second-key"
	responses, err := openWatch(ctx, client, key)
	if err != nil {
		return err
	}
	if _, err := client.Put(ctx, key, "changed"); err != nil {
		return err
	}
	if response := <-responses; len(response.Events) == 0 {
		return cmp.Or(response.Err(), errors.New("the watch received no event"))
	}
	return nil
}

func checkNewLock(ctx context.Context, client *clientv3.Client) error {
	held, err := acquireLock(ctx, client, "/victim/second-lock")
	if err != nil {
		return err
	}
	return held.release(ctx)
}

package main

import (
	"context"
	"fmt"
	"sync"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	largeDeleteKeys   = 2_000_000
	stalledWatches    = 4
	stalledKeys       = 200_000
	stalledValueBytes = 1000
)

func (l *load) prepareLargeDelete(ctx context.Context) error {
	return l.fill(ctx, largeDeleteKeys, 1)
}

// prepareStalledWatches opens watches on one node, and never reads their events. It uses plain gRPC
// streams, because etcd's client would read the events into a buffer of its own.
func (l *load) prepareStalledWatches(ctx context.Context) error {
	if err := l.fill(ctx, stalledKeys, stalledValueBytes); err != nil {
		return err
	}
	tls, err := l.tlsConfig(true)
	if err != nil {
		return err
	}
	request := &etcdserverpb.WatchCreateRequest{Key: []byte(neighbourPrefix), RangeEnd: neighbourRangeEnd, PrevKv: true}
	for range stalledWatches {
		connection, err := dial(l.endpoints[0], tls)
		if err != nil {
			return err
		}
		stream, err := etcdserverpb.NewWatchClient(connection).Watch(ctx)
		if err == nil {
			err = createWatch(stream, request)
		}
		if err != nil {
			return fmt.Errorf("cannot open a watch: %w", err)
		}
	}
	return nil
}

// deleteAll deletes the neighbour's keys in one request, and returns when every node has applied
// the delete. The response comes from one node only, so a linearizable read waits for each node.
func (l *load) deleteAll(ctx context.Context, achieved *tally) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	deleted, err := l.clients[0].Delete(ctx, neighbourPrefix, clientv3.WithPrefix())
	achieved.errors.add(err)
	if err == nil {
		achieved.operations.Add(deleted.Deleted)
	}
	// A node that has died must not delay the measurement for long.
	ctx, cancel = context.WithTimeout(ctx, setupTimeout)
	defer cancel()
	var running sync.WaitGroup
	for _, endpoint := range l.endpoints {
		running.Go(func() { achieved.errors.add(l.readThrough(ctx, endpoint)) })
	}
	running.Wait()
	return nil
}

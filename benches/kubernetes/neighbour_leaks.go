package main

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/health/grpc_health_v1"
)

const (
	// These numbers exceed raftkv's default limits. They also bound the leaks in etcd, which has no
	// such limits.
	leakedConnectionsPerNode = 5000
	leakedWatchesPerNode     = 70_000
	leakedLeases             = 110_000

	leakWorkersPerNode = 20
	leaseLeakWorkers   = 250
	leakedLeaseSeconds = 3600
	// A limit counts as used up after this many errors in a row, because one error may be transient.
	refusalsAtLimit = 5
	// After that, each worker continues at this interval, and so takes the slots that become free.
	leakInterval = time.Second
	// gRPC's default buffers would need a gigabyte for all connections.
	idleBufferBytes = 1024
)

// leakConnections opens connections to every node, makes one call on each, and leaves them idle.
func (l *load) leakConnections(ctx context.Context, achieved *tally) error {
	tls, err := l.tlsConfig(true)
	if err != nil {
		return err
	}
	achieved.leak(leakWorkersPerNode*len(l.endpoints), leakedConnectionsPerNode/leakWorkersPerNode, func(worker int) error {
		connection, err := dial(l.endpoints[worker%len(l.endpoints)], tls,
			grpc.WithReadBufferSize(idleBufferBytes), grpc.WithWriteBufferSize(idleBufferBytes))
		if err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(ctx, requestTimeout)
		defer cancel()
		if _, err = grpc_health_v1.NewHealthClient(connection).Check(ctx, &grpc_health_v1.HealthCheckRequest{}); err != nil {
			connection.Close()
		}
		return err
	})
	return nil
}

// leakWatches creates watches on one connection to each node. It uses plain gRPC streams, because
// etcd's client needs a goroutine for each watch.
func (l *load) leakWatches(ctx context.Context, achieved *tally) error {
	tls, err := l.tlsConfig(true)
	if err != nil {
		return err
	}
	var streams []etcdserverpb.Watch_WatchClient
	for _, endpoint := range l.endpoints {
		connection, err := dial(endpoint, tls)
		if err != nil {
			return err
		}
		for range leakWorkersPerNode {
			stream, err := etcdserverpb.NewWatchClient(connection).Watch(ctx)
			if err != nil {
				return err
			}
			streams = append(streams, stream)
		}
	}
	var next atomic.Int64
	achieved.leak(len(streams), leakedWatchesPerNode/leakWorkersPerNode, func(worker int) error {
		return createWatch(streams[worker], &etcdserverpb.WatchCreateRequest{Key: []byte(neighbourKey(int(next.Add(1))))})
	})
	return nil
}

// createWatch adds a watch to a stream that has no events, and waits for the confirmation.
func createWatch(stream etcdserverpb.Watch_WatchClient, request *etcdserverpb.WatchCreateRequest) error {
	union := &etcdserverpb.WatchRequest_CreateRequest{CreateRequest: request}
	if err := stream.Send(&etcdserverpb.WatchRequest{RequestUnion: union}); err != nil {
		return err
	}
	response, err := stream.Recv()
	if err == nil && response.Canceled {
		return fmt.Errorf("the watch was canceled: %s", response.CancelReason)
	}
	return err
}

func (l *load) leakLeases(ctx context.Context, achieved *tally) error {
	achieved.leak(leaseLeakWorkers, leakedLeases/leaseLeakWorkers, func(worker int) error {
		_, err := l.clients[worker%len(l.clients)].Grant(ctx, leakedLeaseSeconds)
		return err
	})
	return nil
}

// leak starts count workers that repeat acquire. It returns when each worker has either succeeded
// perWorker times or reached the store's limit.
func (t *tally) leak(count, perWorker int, acquire func(worker int) error) {
	var filling sync.WaitGroup
	filling.Add(count)
	for worker := range count {
		go func() {
			for held, refusals := 0, 0; held < perWorker && refusals < refusalsAtLimit; {
				if err := acquire(worker); err != nil {
					t.errors.add(err)
					refusals++
					time.Sleep(errorPause)
				} else {
					t.operations.Add(1)
					held, refusals = held+1, 0
				}
			}
			filling.Done()
			// The workers take turns, so that their requests do not arrive in bursts.
			time.Sleep(leakInterval * time.Duration(worker) / time.Duration(count))
			for range time.Tick(leakInterval) {
				t.errors.add(acquire(worker))
			}
		}()
	}
	filled := make(chan struct{})
	go func() {
		filling.Wait()
		close(filled)
	}()
	select {
	case <-filled:
	case <-time.After(startTimeout):
	}
}

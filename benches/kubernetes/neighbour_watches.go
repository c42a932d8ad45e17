package main

import (
	"context"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

const (
	resumedWatches = 400
	largeVersions  = 5
	// A fixed window keeps gRPC from reading ahead.
	unreadWindowBytes = 64 << 10
)

func (l *load) prepareLargeVersions(ctx context.Context) error {
	value := randomValues(largeValueBytes)
	for range largeVersions {
		if _, err := l.clients[0].Put(ctx, neighbourKey(0), value()); err != nil {
			return err
		}
	}
	return nil
}

// resumeWatches starts many watches at the first revision of a large key, and reads none of their events.
func (l *load) resumeWatches(ctx context.Context, achieved *tally) error {
	tls, err := l.tlsConfig(true)
	if err != nil {
		return err
	}
	connection, err := dial(l.endpoints[0], tls, grpc.WithStaticStreamWindowSize(unreadWindowBytes))
	if err != nil {
		return err
	}
	for range resumedWatches {
		stream, err := etcdserverpb.NewWatchClient(connection).Watch(ctx)
		if err == nil {
			err = createWatch(stream, &etcdserverpb.WatchCreateRequest{Key: []byte(neighbourKey(0)), StartRevision: 1})
		}
		if achieved.errors.add(err); err == nil {
			achieved.operations.Add(1)
		}
	}
	return nil
}

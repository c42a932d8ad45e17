package robustness

import (
	"context"
	"fmt"
	"net/http"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"raftkv/testbed/bed"
)

// A neighbour is a careless program, which must harm neither the nodes nor their other clients.

const neighbourPrefix = "/neighbour/"

// startFleet saturates slow links with many programs, each of which has one small put in progress.
func startFleet(r *run, _ scene) remedy {
	fleet := newTasks(r.t)
	var writers []*clientv3.Client
	for number := range 100 {
		writer := r.addUser(r.admin, fmt.Sprint("writer", number), programRole)
		writers = append(writers, r.etcd(fleet.ctx, writer.at(r.members[number%len(r.members)])))
	}
	widen := r.inject(bed.Fault{Link: &bed.Link{BitsPerSecond: 10_000_000 * int64(len(r.members)-1)}})
	var written atomic.Int64
	for number, writer := range writers {
		fleet.repeat(50*time.Millisecond, func(ctx context.Context) {
			if _, err := writer.Put(ctx, fmt.Sprint(neighbourPrefix, number), string(newValue(4000))); err == nil {
				written.Add(1)
			}
		})
	}
	r.eventually("the puts of the fleet", func() bool { return written.Load() > int64(len(writers)) })
	return func() {
		fleet.finish()
		widen()
	}
}

// resumeWatches starts many watches at an old revision of a large key, and does not read their events.
func resumeWatches(r *run, s scene) remedy {
	r.traffic.isHistoryNeeded.Store(true)
	r.afterwards(func() { r.traffic.isHistoryNeeded.Store(false) })
	create := &etcdserverpb.WatchCreateRequest{Key: []byte(neighbourPrefix + "0"), StartRevision: r.traffic.last()}
	r.writeLargeValues()
	ctx, cancel := context.WithCancel(r.t.Context())
	// A fixed window keeps gRPC from reading ahead.
	connection, err := grpc.NewClient(s.victim.address, grpc.WithStaticStreamWindowSize(64<<10), grpc.WithNoProxy(),
		grpc.WithTransportCredentials(credentials.NewTLS(r.tls(r.user("neighbour")))))
	r.check(err)
	context.AfterFunc(ctx, func() { connection.Close() })
	r.openMany(400, func() error {
		stream, err := etcdserverpb.NewWatchClient(connection).Watch(ctx)
		if err != nil {
			return err
		}
		return stream.Send(&etcdserverpb.WatchRequest{RequestUnion: &etcdserverpb.WatchRequest_CreateRequest{CreateRequest: create}})
	})
	return remedy(cancel)
}

// stallWatchers opens many HTTP watches whose events pile up in the kernel's buffers.
func stallWatchers(r *run, s scene) remedy {
	ctx, cancel := context.WithCancel(r.t.Context())
	client := http.Client{Transport: &http.Transport{TLSClientConfig: r.tls(r.user("neighbour"))}}
	request, err := http.NewRequestWithContext(ctx, "GET", "https://"+s.victim.address+"/v1/watch?prefix="+neighbourPrefix, nil)
	r.check(err)
	r.openMany(150, func() error {
		response, err := client.Do(request)
		if err != nil {
			return err
		}
		return unless(response.StatusCode == http.StatusOK, "the status is %s", response.Status)
	})
	r.writeLargeValues()
	return remedy(cancel)
}

// openMany stops when the node refuses, which it may do after the first success.
func (r *run) openMany(count int, open func() error) {
	r.await("the neighbour's first watch", open)
	for opened := 1; opened < count && open() == nil; opened++ {
	}
}

func (r *run) writeLargeValues() {
	for range 5 {
		r.fill(r.admin, neighbourPrefix, 1, 1_000_000)
	}
}

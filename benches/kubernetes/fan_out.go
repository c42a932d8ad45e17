package main

import (
	"context"
	"errors"
	"fmt"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	fanOutConnections    = 100
	watchesPerConnection = 50
	fanOutKey            = "/configuration"
	fanOutValueBytes     = 256
)

// fanOut changes a key that many programs watch. Each change waits until all of them have it.
func (l *load) fanOut(ctx context.Context) (result, error) {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	const watches = fanOutConnections * watchesPerConnection
	arrivals := make(chan int64, watches)
	for number := range fanOutConnections {
		client, err := l.connect([]string{l.endpoints[number%len(l.endpoints)]})
		if err != nil {
			return result{}, err
		}
		defer client.Close()
		for range watchesPerConnection {
			responses := client.Watch(ctx, fanOutKey, clientv3.WithCreatedNotify())
			if created := <-responses; !created.Created {
				return result{}, fmt.Errorf("the watch was not created: %v", created.Err())
			}
			go func() { fail(forwardRevisions(responses, arrivals)) }()
		}
	}
	value := strings.Repeat("v", fanOutValueBytes)
	return l.measure(ctx, 1, asFastAsPossible, func(ctx context.Context, client *clientv3.Client, _ int) error {
		put, err := client.Put(ctx, fanOutKey, value)
		if err != nil {
			return err
		}
		for range watches {
			select {
			case revision := <-arrivals:
				if revision != put.Header.Revision {
					return fmt.Errorf("a watch expected revision %d, but got revision %d", put.Header.Revision, revision)
				}
			case <-ctx.Done():
				return context.Cause(ctx)
			}
		}
		return nil
	})
}

func forwardRevisions(responses clientv3.WatchChan, arrivals chan<- int64) error {
	for response := range responses {
		if err := response.Err(); err != nil {
			return fmt.Errorf("watch: %w", err)
		}
		for _, event := range response.Events {
			arrivals <- event.Kv.ModRevision
		}
	}
	return errors.New("a watch has ended")
}

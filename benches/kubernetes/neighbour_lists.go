package main

import (
	"bytes"
	"context"
	"encoding/json"
	"net/http"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

const (
	listedKeys       = 50_000
	listedValueBytes = 1000
	concurrentLists  = 12

	// There are so many large values that the first of them is no longer in a write buffer.
	largeValues     = 50
	largeValueBytes = 1_000_000
	concurrentGets  = 1000
)

func (l *load) prepareLists(ctx context.Context) error {
	return l.fill(ctx, listedKeys, listedValueBytes)
}

func (l *load) prepareLargeValues(ctx context.Context) error {
	value := randomValues(largeValueBytes)
	for number := range largeValues {
		if _, err := l.clients[0].Put(ctx, neighbourKey(number), value()); err != nil {
			return err
		}
	}
	time.Sleep(fillSettling)
	return nil
}

// floodLists reads all keys from one node over gRPC, without pages.
func (l *load) floodLists(ctx context.Context, achieved *tally) error {
	request := &etcdserverpb.RangeRequest{Key: []byte(neighbourPrefix), RangeEnd: neighbourRangeEnd}
	return l.floodCalls(ctx, achieved, concurrentLists, "/etcdserverpb.KV/Range", request)
}

// floodTransactionLists reads half of the keys from one node in transactions, whose responses cannot
// be streamed.
func (l *load) floodTransactionLists(ctx context.Context, achieved *tally) error {
	list := &etcdserverpb.RangeRequest{Key: []byte(neighbourPrefix), RangeEnd: []byte(neighbourKey(listedKeys / 2))}
	operation := &etcdserverpb.RequestOp{Request: &etcdserverpb.RequestOp_RequestRange{RequestRange: list}}
	request := &etcdserverpb.TxnRequest{Success: []*etcdserverpb.RequestOp{operation}}
	return l.floodCalls(ctx, achieved, concurrentLists, "/etcdserverpb.KV/Txn", request)
}

// floodLargeGets reads one large value from one node.
func (l *load) floodLargeGets(ctx context.Context, achieved *tally) error {
	request := &etcdserverpb.RangeRequest{Key: []byte(neighbourKey(0))}
	return l.floodCalls(ctx, achieved, concurrentGets, "/etcdserverpb.KV/Range", request)
}

// floodCalls repeats one call on one connection to one node.
func (l *load) floodCalls(ctx context.Context, achieved *tally, count int, method string, request proto.Message) error {
	tls, err := l.tlsConfig(true)
	if err != nil {
		return err
	}
	connection, err := dial(l.endpoints[0], tls)
	if err != nil {
		return err
	}
	call, err := repeatedCall(connection, method, request)
	if err != nil {
		return err
	}
	achieved.flood(count, func(int) error { return call(ctx) })
	return nil
}

// floodJSONLists reads all keys from one node through the JSON gateway, without pages.
func (l *load) floodJSONLists(_ context.Context, achieved *tally) error {
	tls, err := l.tlsConfig(true)
	if err != nil {
		return err
	}
	request, err := json.Marshal(map[string][]byte{"key": []byte(neighbourPrefix), "range_end": neighbourRangeEnd})
	if err != nil {
		return err
	}
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: tls, MaxIdleConnsPerHost: concurrentLists}}
	achieved.flood(concurrentLists, func(int) error {
		response, err := client.Post(l.scheme()+l.endpoints[0]+"/v3/kv/range", "application/json", bytes.NewReader(request))
		if err != nil {
			return err
		}
		return consume(response)
	})
	return nil
}

package main

import (
	"bytes"
	"context"
	"encoding/json"
	"net/http"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
)

const (
	listedKeys       = 50_000
	listedValueBytes = 1000
	concurrentLists  = 12
)

func (l *load) prepareLists(ctx context.Context) error {
	return l.fill(ctx, listedKeys, listedValueBytes)
}

// floodLists reads all keys from one node over gRPC, without pages.
func (l *load) floodLists(ctx context.Context, achieved *tally) error {
	tls, err := l.tlsConfig(true)
	if err != nil {
		return err
	}
	connection, err := dial(l.endpoints[0], tls)
	if err != nil {
		return err
	}
	request := &etcdserverpb.RangeRequest{Key: []byte(neighbourPrefix), RangeEnd: neighbourRangeEnd}
	list, err := repeatedCall(connection, "/etcdserverpb.KV/Range", request)
	if err != nil {
		return err
	}
	achieved.flood(concurrentLists, func(int) error { return list(ctx) })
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

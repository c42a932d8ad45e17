package robustness

import (
	"context"
	"encoding/json"
	"errors"
	"math"
	"net/http"
	"net/url"
	"strconv"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// jsonPair is a key-value pair in the JSON of the HTTP API and of the CLI.
type jsonPair struct {
	Key, Value string
	Create     int64 `json:"create_revision"`
	Mod        int64 `json:"mod_revision"`
	Version    int64
}

func (p jsonPair) pair() pair {
	return pair{p.Key, short([]byte(p.Value)), p.Create, p.Mod, p.Version, 0}
}

// putOverHTTP records a put. If mustFail is set, the history is wrong if the put has any effect.
func (t *traffic) putOverHTTP(ctx context.Context, w *web, key string, mustFail bool) operation {
	return t.record(operation{kind: put, key: key, value: string(newValue(uniqueBytes)), rejected: mustFail}, func(o *operation) error {
		header, err := w.send(ctx, "PUT", "/v1/kv/"+url.PathEscape(key), o.value, nil)
		if refused, isRefusal := errors.AsType[refusal](err); isRefusal {
			o.rejected = mustFail || refused.status != http.StatusGatewayTimeout
		} else if err == nil {
			o.revision, err = strconv.ParseInt(header.Get("raftkv-revision"), 10, 64)
		}
		return err
	})
}

// useHTTP records a put and a list through the HTTP API.
func (t *traffic) useHTTP(ctx context.Context, w *web, key string) error {
	if written := t.putOverHTTP(ctx, w, key, false); written.failed {
		return written.failure
	}
	prefix := probePrefix + "HTTP"
	return t.record(operation{kind: list, key: prefix, end: clientv3.GetPrefixRangeEnd(prefix), limit: math.MaxInt64}, func(o *operation) error {
		var found struct {
			Revision, Count int64
			Kvs             []jsonPair
		}
		_, err := w.send(ctx, "GET", "/v1/range?prefix="+url.QueryEscape(prefix), "", &found)
		o.revision, o.count = found.Revision, found.Count
		for _, kv := range found.Kvs {
			o.pairs = append(o.pairs, kv.pair())
		}
		return err
	}).failure
}

// useCLI records a put and a get through the native API.
func (t *traffic) useCLI(ctx context.Context, u user, key string) error {
	const notApplied = 5
	written := t.record(operation{kind: put, key: key, value: string(newValue(uniqueBytes))}, func(o *operation) error {
		printed, err := u.cli(ctx, "put", key, o.value)
		if o.rejected = exitCode(err) == notApplied; err == nil {
			o.revision, err = strconv.ParseInt(printed, 10, 64)
		}
		return err
	})
	if written.failed {
		return written.failure
	}
	return t.record(operation{kind: get, key: key}, func(o *operation) error {
		printed, err := u.cli(ctx, "get", key, "-o", "json")
		var found jsonPair
		if err == nil {
			err = json.Unmarshal([]byte(printed), &found)
		}
		o.revision, o.pairs = found.Mod, []pair{found.pair()}
		return err
	}).failure
}

package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// A value is a sequence of fields. Each field has a name that repeats and random content, so
	// that a value compresses about 4:1.
	fieldBytes  = 64
	randomBytes = 13
	namespaces  = 100
)

var fieldNames = [...]string{
	"metadata.annotations.kubernetes.io/config.source..=",
	"spec.containers.resources.limits.ephemeral-storage=",
	"status.conditions.lastTransitionTime.PodScheduled.=",
	"spec.volumes.projected.serviceAccountToken.path...=",
}

// A resource is a set of objects of one kind.
type resource struct {
	prefix     string
	keys       []string
	valueBytes int
	// The last known revision of each object, as in the cache of an API server.
	revisions []atomic.Int64
}

func newResource(name string, count, valueBytes int) *resource {
	r := &resource{prefix: "/registry/" + name + "/", valueBytes: valueBytes, revisions: make([]atomic.Int64, count)}
	// The names are in no particular order, as with the suffixes that Kubernetes generates.
	random := rand.New(rand.NewPCG(1, 2))
	for number := range count {
		r.keys = append(r.keys, fmt.Sprintf("%snamespace-%02d/object-%08x-%d", r.prefix, number%namespaces, random.Uint32(), number))
	}
	return r
}

// value returns a new value that differs from all earlier values in every field.
func (r *resource) value() string {
	var value strings.Builder
	value.Grow(r.valueBytes + fieldBytes)
	var content [16]byte
	for field := 0; value.Len() < r.valueBytes; field++ {
		binary.LittleEndian.PutUint64(content[:], rand.Uint64())
		binary.LittleEndian.PutUint64(content[8:], rand.Uint64())
		value.WriteString(fieldNames[field%len(fieldNames)])
		value.Write(content[:randomBytes])
	}
	return value.String()[:r.valueBytes]
}

// write creates or updates an object with the transaction that an API server uses. It returns the
// new revision, or zero if another writer has changed the object since it was last read.
func (r *resource) write(ctx context.Context, client *clientv3.Client, number int) (int64, error) {
	key, known := r.keys[number], r.revisions[number].Load()
	txn := client.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(key), "=", known)).Then(clientv3.OpPut(key, r.value()))
	if known != 0 {
		txn = txn.Else(clientv3.OpGet(key))
	}
	response, err := txn.Commit()
	switch {
	case err != nil:
		return 0, err
	case response.Succeeded:
		r.revisions[number].CompareAndSwap(known, response.Header.Revision)
		return response.Header.Revision, nil
	case known == 0:
		return 0, fmt.Errorf("%s exists already; start with an empty store", key)
	}
	found := response.Responses[0].GetResponseRange().Kvs
	if len(found) != 1 {
		return 0, fmt.Errorf("%s has disappeared", key)
	}
	r.revisions[number].CompareAndSwap(known, found[0].ModRevision)
	return 0, nil
}

// list reads all objects in pages. Without a revision, it reads at the revision of the first page.
func (r *resource) list(ctx context.Context, client *clientv3.Client, pageSize, revision int64) error {
	end := clientv3.WithRange(clientv3.GetPrefixRangeEnd(r.prefix))
	for key, listed := r.prefix, 0; ; {
		page, err := client.Get(ctx, key, end, clientv3.WithLimit(pageSize), clientv3.WithRev(revision))
		if err != nil {
			return err
		}
		if listed += len(page.Kvs); !page.More {
			if listed != len(r.keys) {
				return fmt.Errorf("%d of the %d objects in %s were listed", listed, len(r.keys), r.prefix)
			}
			return nil
		}
		if key = string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"; revision == 0 {
			revision = page.Header.Revision
		}
	}
}

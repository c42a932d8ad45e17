package robustness

import (
	"fmt"
	"hash/crc32"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// pair is a key-value pair. Only the unique prefix and a checksum of the value are kept.
type pair struct {
	key, value                  string
	create, mod, version, lease int64
}

// event is a change of one key. A delete has the version 0.
type event struct {
	pair
	previous pair
}

type kind int

const (
	// A transaction: if the key's mod revision is `expected`, put `value` or delete, else get.
	swap kind = iota
	// An unconditional put.
	put
	// A linearizable range from `key` to `end`, at the revision `at` unless that is 0.
	list
	// A get whose response names only the revision of the key.
	get
	// The revocation of `lease`.
	revoke
	// The acquisition of the lock `key`, whose holder has the key `value`.
	lock
)

// operation is one request with its response.
type operation struct {
	kind                       kind
	key, end, value            string
	expected, at, limit, lease int64
	called, returned           time.Time
	// The request has failed. If it is a write, it may take effect at any later time.
	failed  bool
	failure error
	// The failure says that the write was certainly not applied.
	rejected  bool
	revision  int64
	succeeded bool
	pairs     []pair
	count     int64
}

// watch is everything that one watch has delivered.
type watch struct {
	prefix    string
	from      int64
	responses []response
}

// response has events, or else it is a progress notification.
type response struct {
	events   []event
	progress int64
	received time.Time
}

// history is everything that the clients have seen.
type history struct {
	mutex      sync.Mutex
	operations []operation
	watches    []*watch
	// The keys that existed before revision `first`.
	initial []pair
	// The changes of all keys, by revision. Index 0 has the changes of revision `first`.
	revisions [][]event
	first     int64
	// The highest revision that has been compacted.
	compacted int64
}

func (h *history) update(change func()) {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	change()
}

// last returns the newest revision whose changes are recorded.
func (h *history) last() (revision int64) {
	h.update(func() { revision = h.first + int64(len(h.revisions)) - 1 })
	return revision
}

// record times a request, which fills in its response.
func (h *history) record(o operation, request func(*operation) error) operation {
	o.called = time.Now()
	o.failure = request(&o)
	o.failed, o.returned = o.failure != nil, time.Now()
	h.update(func() { h.operations = append(h.operations, o) })
	return o
}

// uniqueBytes is the length of the number with which each value begins.
const uniqueBytes = 24

func short(value []byte) string {
	if len(value) <= uniqueBytes {
		return string(value)
	}
	return fmt.Sprintf("%s#%08x", value[:uniqueBytes], crc32.ChecksumIEEE(value))
}

func pairOf(kv *mvccpb.KeyValue) pair {
	if kv == nil {
		return pair{}
	}
	return pair{string(kv.Key), short(kv.Value), kv.CreateRevision, kv.ModRevision, kv.Version, kv.Lease}
}

func pairsOf(kvs []*mvccpb.KeyValue) (pairs []pair) {
	for _, kv := range kvs {
		pairs = append(pairs, pairOf(kv))
	}
	return pairs
}

func eventsOf(received []*clientv3.Event) (events []event) {
	for _, each := range received {
		events = append(events, event{pairOf(each.Kv), pairOf(each.PrevKv)})
	}
	return events
}

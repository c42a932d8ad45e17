package judge

// The validator expects the requests from etcd's write-ahead log. It uses them to settle the outcome of
// failed requests, and as the truth for watches and for reads of old revisions. This file rebuilds that
// log from the watch events, so each watch and each old read is compared with what all watches have seen.

import (
	"errors"
	"fmt"
	"time"

	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
)

// An empty store has the revision 1.
const firstRevision = 2

// A change has the events of one revision, and the time at which a watch has first seen any of them.
type change struct {
	events []model.WatchEvent
	seen   time.Duration
}

func (h history) rebuildLog() ([]model.EtcdRequest, error) {
	changes := h.changes()
	if len(changes) == 0 {
		return nil, errors.New("the history is empty: no watch has seen a write")
	}
	last := report.OperationsMaxRevision(h.clients)
	for revision := range changes {
		last = max(last, revision)
	}
	var log, compactions []model.EtcdRequest
	// The recorded events lack the lease, but the value of each put with a lease is unique.
	leaseOfValue := map[model.ValueOrHash]int64{}
	for call := range h.calls() {
		switch request := call.request; {
		case request.Type == model.LeaseGrant:
			log = append(log, request)
		case request.Type == model.Compact && call.failed():
			// At the end of the log, the compaction may have happened at any time, or never.
			compactions = append(compactions, request)
		case request.Type == model.Txn:
			for _, operation := range request.Txn.AllOperations() {
				leaseOfValue[operation.Put.Value] = operation.Put.LeaseID
			}
		}
	}
	leaseOfKey := map[string]int64{}
	for revision := int64(firstRevision); revision <= last; revision++ {
		change := changes[revision]
		if change == nil {
			// A compaction can overtake all watches while they reconnect.
			return nil, fmt.Errorf("%w: no watch has seen revision %d of %d", errIncomplete, revision, last)
		}
		if lease := leaseOfKey[change.events[0].Key]; lease != 0 && h.isRevocation(change) {
			log = append(log, model.EtcdRequest{Type: model.LeaseRevoke, LeaseRevoke: &model.LeaseRevokeRequest{LeaseID: lease}})
			continue
		}
		var operations []model.EtcdOperation
		for _, event := range change.events {
			operation := model.EtcdOperation{Type: event.Type}
			if event.Type == model.PutOperation {
				operation.Put = model.PutOptions{Key: event.Key, Value: event.Value, LeaseID: leaseOfValue[event.Value]}
			} else {
				operation.Delete.Key = event.Key
			}
			leaseOfKey[event.Key] = operation.Put.LeaseID
			operations = append(operations, operation)
		}
		log = append(log, model.EtcdRequest{Type: model.Txn, Txn: &model.TxnRequest{OperationsOnSuccess: operations}})
	}
	return append(log, compactions...), nil
}

// changes returns the most complete account of each revision.
func (h history) changes() map[int64]*change {
	changes := map[int64]*change{}
	for _, client := range h.clients {
		for _, watch := range client.Watch {
			for _, response := range watch.Responses {
				received := map[int64][]model.WatchEvent{}
				for _, event := range response.Events {
					received[event.Revision] = append(received[event.Revision], event)
				}
				for revision, events := range received {
					if changes[revision] == nil {
						changes[revision] = &change{seen: response.Time}
					}
					known := changes[revision]
					known.seen = min(known.seen, response.Time)
					if len(events) > len(known.events) {
						known.events = events
					}
				}
			}
		}
	}
	return changes
}

// isRevocation tells whether a change only deletes keys, and no request to delete a key explains it.
// If a revocation were logged as a deletion, the validator would attribute it to a later request that
// has failed to delete the same key, and would reject a correct history.
func (h history) isRevocation(change *change) bool {
	for _, event := range change.events {
		if event.Type == model.PutOperation {
			return false
		}
	}
	// The workload's transactions with several operations all contain a put.
	if len(change.events) > 1 {
		return true
	}
	event := change.events[0]
	for call := range h.calls() {
		txn := call.request.Txn
		if txn == nil || len(txn.OperationsOnSuccess) != 1 || txn.OperationsOnSuccess[0].Delete.Key != event.Key {
			continue
		}
		if call.failed() && call.Call < change.seen.Nanoseconds() ||
			call.response.Revision == event.Revision && call.response.Txn.Results[0].Deleted > 0 {
			return false
		}
	}
	return true
}

package judge

import (
	"slices"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
)

// withoutFutileCalls returns the clients' reports without the failed calls that cannot explain any event.
//
// Each call with an unknown outcome can double the validator's search, and several faults leave too many
// of them. Removing such a call only denies the validator the choice that the call has taken effect, so
// it cannot make an illegal history pass.
func (h history) withoutFutileCalls() []report.ClientReport {
	lastSeen := map[model.Event]int64{}
	for _, change := range h.changes() {
		for _, event := range change.events {
			lastSeen[event.Event] = max(lastSeen[event.Event], change.seen.Nanoseconds())
		}
	}
	revoked := map[int64]bool{}
	isFutile := func(operation porcupine.Operation) bool {
		call := callOf(operation)
		switch request := call.request; {
		case !call.failed():
			return false
		case request.Type == model.LeaseRevoke:
			// Only its owner revokes a lease, and the first attempt can stand for all later attempts.
			repeated := revoked[request.LeaseRevoke.LeaseID]
			revoked[request.LeaseRevoke.LeaseID] = true
			return repeated
		case request.Type == model.Txn:
			return lastSeen[evidence(request.Txn)] < call.Call
		}
		// No client knows the ID of a lease whose grant has failed.
		return call.request.Type == model.LeaseGrant
	}
	clients := slices.Clone(h.clients)
	for i := range clients {
		clients[i].KeyValue = slices.DeleteFunc(slices.Clone(clients[i].KeyValue), isFutile)
	}
	return clients
}

// evidence returns an event that one of the workload's transactions causes if it changes anything.
func evidence(txn *model.TxnRequest) (event model.Event) {
	for _, operation := range txn.OperationsOnSuccess {
		switch operation.Type {
		case model.PutOperation:
			return model.Event{Type: operation.Type, Key: operation.Put.Key, Value: operation.Put.Value}
		case model.DeleteOperation:
			event = model.Event{Type: operation.Type, Key: operation.Delete.Key}
		}
	}
	return event
}

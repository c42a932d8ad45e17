package judge

import (
	"strings"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
)

// The positions of the calls in the sample.
const (
	emptyRead = iota
	firstPut
	firstRead
	grant
	leasedPut
	secondRead
	oldRead
	revocation
	otherPut
	compaction
	failedDelete
)

// sample returns the correct report of a client with two watches. etcd's model provides the responses.
func sample() *report.ClientReport {
	get := func(revision int64) model.EtcdRequest {
		return model.EtcdRequest{Type: model.Range, Range: &model.RangeRequest{RangeOptions: model.RangeOptions{Start: "a"}, Revision: revision}}
	}
	txn := func(operations ...model.EtcdOperation) model.EtcdRequest {
		return model.EtcdRequest{Type: model.Txn, Txn: &model.TxnRequest{OperationsOnSuccess: operations}}
	}
	put := func(key, value string, lease int64) model.EtcdRequest {
		return txn(model.EtcdOperation{Type: model.PutOperation, Put: model.PutOptions{Key: key, Value: model.ToValueOrHash(value), LeaseID: lease}})
	}
	requests := []model.EtcdRequest{
		emptyRead:    get(0),
		firstPut:     put("a", "1", 0),
		firstRead:    get(0),
		grant:        {Type: model.LeaseGrant, LeaseGrant: &model.LeaseGrantRequest{LeaseID: 7}},
		leasedPut:    put("a", "2", 7),
		secondRead:   get(0),
		oldRead:      get(2),
		revocation:   {Type: model.LeaseRevoke, LeaseRevoke: &model.LeaseRevokeRequest{LeaseID: 7}},
		otherPut:     put("b", "3", 0),
		compaction:   {Type: model.Compact, Compact: &model.CompactRequest{Revision: 3}},
		failedDelete: txn(model.EtcdOperation{Type: model.DeleteOperation, Delete: model.DeleteOptions{Key: "a"}}),
	}
	watch := model.WatchOperation{Request: model.WatchRequest{WithPrefix: true, Revision: firstRevision}}
	client := &report.ClientReport{Watch: []model.WatchOperation{watch, watch}}
	events := model.NewReplay(requests).Events
	state := model.DeterministicModel([]string{"a", "b"}).Init().(model.EtcdState)
	for i, request := range requests {
		next, response := state.Step(request)
		now := int64(10 * (i + 1))
		client.KeyValue = append(client.KeyValue, porcupine.Operation{Input: request, Output: response, Call: now, Return: now + 5})
		if next.Revision > state.Revision {
			for w := range client.Watch {
				client.Watch[w].Responses = append(client.Watch[w].Responses, model.WatchResponse{
					Time: time.Duration(now + 5), Events: []model.WatchEvent{{PersistedEvent: events[next.Revision-firstRevision]}}})
			}
		}
		state = next
	}
	old := client.KeyValue[firstRead].Output.(model.MaybeEtcdResponse)
	old.Revision++
	client.KeyValue[oldRead].Output = old
	client.KeyValue[failedDelete].Output = model.MaybeEtcdResponse{Error: "timeout"}
	return client
}

func judgeSample(t *testing.T, falsifications ...func(*report.ClientReport)) error {
	client := sample()
	for _, falsify := range falsifications {
		falsify(client)
	}
	return history{clients: []report.ClientReport{*client}}.judge(t.TempDir())
}

func staleRead(c *report.ClientReport) { c.KeyValue[secondRead].Output = c.KeyValue[firstRead].Output }

func wrongOldRead(c *report.ClientReport) { c.KeyValue[oldRead].Output = c.KeyValue[secondRead].Output }

func lostEvent(c *report.ClientReport) { c.Watch[0].Responses[1].Events = nil }

func rejectedCompaction(c *report.ClientReport) {
	c.KeyValue[compaction].Output = model.MaybeEtcdResponse{EtcdResponse: model.EtcdResponse{ClientError: mvcc.ErrCompacted.Error()}}
}

func expectError(t *testing.T, err error, start string) {
	t.Helper()
	if err == nil || !strings.HasPrefix(err.Error(), start) {
		t.Errorf("the verdict is %v instead of %q", err, start)
	}
}

func TestACorrectHistoryPasses(t *testing.T) {
	if err := judgeSample(t); err != nil {
		t.Error(err)
	}
}

func TestFailedCallsMayHaveTakenEffect(t *testing.T) {
	if err := judgeSample(t, func(c *report.ClientReport) {
		for _, position := range []int{firstPut, leasedPut, revocation, compaction} {
			c.KeyValue[position].Output = c.KeyValue[failedDelete].Output
		}
	}); err != nil {
		t.Error(err)
	}
}

func TestAFalsifiedHistoryFails(t *testing.T) {
	expectError(t, judgeSample(t, staleRead), "linearization: Failure")
	expectError(t, judgeSample(t, rejectedCompaction), "linearization: Failure")
	expectError(t, judgeSample(t, wrongOldRead), "serializable: Failure")
	expectError(t, judgeSample(t, lostEvent), "watch: Failure: broke Reliable")
}

func TestAnEmptyOrIncompleteHistoryDoesNotPass(t *testing.T) {
	expectError(t, history{}.judge(t.TempDir()), "the history is empty")
	expectError(t, judgeSample(t, func(c *report.ClientReport) {
		c.Watch = c.Watch[:1]
		c.Watch[0].Responses = c.Watch[0].Responses[:2]
	}), errIncomplete.Error())
}

func TestAnInconclusiveValidationDoesNotPass(t *testing.T) {
	var result validate.RobustnessResult
	expectError(t, verdict(result), "the validator has skipped")
	result.Linearization.Status = validate.Timeout
	expectError(t, verdict(result), "linearization: Timeout")
}

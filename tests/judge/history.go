package judge

import (
	"errors"
	"fmt"
	"iter"
	"os"
	"path/filepath"
	"time"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// A search that takes longer is a failure, because an illegal history takes the longest to search.
const validationDeadline = time.Minute

// errIncomplete means that a round has proved nothing, and must be repeated.
var errIncomplete = errors.New("the history is incomplete")

// A history has everything that the workload's clients have observed.
type history struct {
	clients []report.ClientReport
	config  validate.Config
}

// A call is an operation with its input and output in their real types.
type call struct {
	porcupine.Operation
	request  model.EtcdRequest
	response model.MaybeEtcdResponse
}

func loadHistory(dir string) (history, error) {
	clients, err := report.LoadClientReports(dir)
	if err != nil {
		return history{}, err
	}
	// The workload writes this file last, so it also shows that the clients' reports are whole.
	detail, err := report.LoadTrafficDetail(dir)
	return history{clients, validate.Config{ExpectRevisionUnique: detail.ExpectUniqueRevision}}, err
}

// judge returns nil if the history passes all checks. It leaves the details of a failure in dir.
func (h history) judge(dir string) (err error) {
	log, err := h.rebuildLog()
	if err != nil {
		return err
	}
	file, err := os.Create(filepath.Join(dir, "validator.log"))
	if err != nil {
		return err
	}
	defer file.Close()
	logger := zap.New(zapcore.NewCore(zapcore.NewConsoleEncoder(zap.NewDevelopmentEncoderConfig()), file, zap.InfoLevel))
	// The validator panics if an event has a revision that a replay of the log does not reach.
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("the validator has panicked: %v", cause)
		}
	}()
	result := validate.ValidateAndReturnVisualize(logger, h.config, h.withoutFutileCalls(), log, validationDeadline)
	if search := result.Linearization; search.Status == validate.Failure || search.Status == validate.Timeout {
		err = porcupine.VisualizePath(search.Model, search.Info, filepath.Join(dir, "history.html"))
	}
	return errors.Join(verdict(result), err)
}

// verdict is stricter than the validator, for which a check that has not run is not an error.
func verdict(result validate.RobustnessResult) error {
	if err := result.Error(); err != nil {
		return err
	}
	for _, check := range []validate.Result{result.Assumptions, result.Linearization.Result, result.Watch, result.Serializable} {
		if check.Status != validate.Success {
			return errors.New("the validator has skipped a check")
		}
	}
	return nil
}

func (h history) calls() iter.Seq[call] {
	return func(yield func(call) bool) {
		for _, client := range h.clients {
			for _, operation := range client.KeyValue {
				if !yield(callOf(operation)) {
					return
				}
			}
		}
	}
}

func callOf(operation porcupine.Operation) call {
	return call{operation, operation.Input.(model.EtcdRequest), operation.Output.(model.MaybeEtcdResponse)}
}

// failed means that the client does not know whether the request has taken effect.
func (c call) failed() bool {
	return c.response.Error != ""
}

func (h history) String() string {
	var calls, failed, events int
	for call := range h.calls() {
		calls++
		if call.failed() {
			failed++
		}
	}
	for _, client := range h.clients {
		events += client.WatchEventCount()
	}
	traffic := "etcd"
	if h.config.ExpectRevisionUnique {
		traffic = "Kubernetes"
	}
	return fmt.Sprintf("%s traffic, %d calls (%d failed), %d revisions, %d watch events",
		traffic, calls, failed, report.OperationsMaxRevision(h.clients), events)
}

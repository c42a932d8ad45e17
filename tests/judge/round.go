// Package judge tests raftkv with code that this project did not write: the workload that etcd runs
// under Antithesis, and the validator of etcd's robustness tests. Both come unchanged from their module.
//
// The workload needs an empty store, so each round starts a new cluster. A seed determines the faults
// only. The workload itself chooses its requests, its duration of 5 to 15 seconds, and whether it
// imitates Kubernetes. Every seed also runs on etcd, where a failure points to a mistake in this package.
package judge

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"raftkv/testbed/nodes"
)

const (
	workloadDurationMax = 15 * time.Second
	reportDir           = "report"
	workloadLog         = "workload.log"
)

// The workload draws the revision of a compaction from a range that starts at its last compaction and
// ends at the revision in the first member's status. It panics if that range is empty.
var statusPanic = regexp.MustCompile(`(?s)panic: invalid argument to Int.*random\.RandRange.*\.RunCompactLoop`)

// A round is one run of the workload.
type round struct {
	cluster
	seed     uint64
	random   *rand.Rand
	began    time.Time
	timeline []string
	// faults counts the faults that have had an effect.
	faults int
}

func newRound(t testing.TB, store store, seed uint64, dir string) *round {
	return &round{cluster: cluster{nodes.OnMachines(t, dir), store}, seed: seed, random: rand.New(rand.NewPCG(seed, 0))}
}

// record runs the workload under faults, which leaves a history in reportDir.
func (r *round) record() error {
	defer r.Kill()
	if err := r.start(); err != nil {
		return err
	}
	r.began = time.Now()
	// The workload exits only after every member has delivered the last revision, so the faults must end.
	running, finish := context.WithTimeout(context.Background(), workloadDurationMax)
	disturbed := make(chan error)
	go func() { disturbed <- r.disturb(running) }()
	err := r.runWorkload()
	finish()
	err = errors.Join(err, <-disturbed, r.checkRunning())
	if err == nil && r.faults == 0 {
		return fmt.Errorf("%w: the workload has finished before the first fault", errIncomplete)
	}
	return err
}

func (r *round) runWorkload() error {
	// The workload copies each member's directory into its report, for a reader of etcd's log files.
	empty := r.path("empty")
	if err := os.Mkdir(empty, 0o700); err != nil {
		return err
	}
	var endpoints, dirs []string
	for _, node := range r.Nodes {
		endpoints = append(endpoints, node.Address())
		dirs = append(dirs, empty)
	}
	ctx, cancel := context.WithTimeout(context.Background(), workloadDurationMax+nodes.Deadline)
	defer cancel()
	workload := exec.CommandContext(ctx, os.Getenv("WORKLOAD"))
	// On this signal, a Go program prints where its goroutines are waiting.
	workload.Cancel = func() error { return workload.Process.Signal(syscall.SIGQUIT) }
	workload.Env = append(os.Environ(),
		"ETCD_ROBUSTNESS_ENDPOINTS="+strings.Join(endpoints, ","),
		"ETCD_ROBUSTNESS_DATA_PATHS="+strings.Join(dirs, ","),
		"ETCD_ROBUSTNESS_REPORT_PATH="+r.path(reportDir))
	output, err := workload.CombinedOutput()
	if err := os.WriteFile(r.path(workloadLog), output, 0o600); err != nil {
		return err
	}
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return fmt.Errorf("the workload still waits %v after the faults; see %s", nodes.Deadline, workloadLog)
	case statusPanic.Match(output):
		return fmt.Errorf("the revision in the status of %s has gone back; see the panic in %s", r.Nodes[0].Name(), workloadLog)
	}
	return fmt.Errorf("the workload has failed with %w; see %s", err, workloadLog)
}

func (r *round) note(format string, arguments ...any) {
	r.timeline = append(r.timeline, fmt.Sprintf("%6.2f s  ", time.Since(r.began).Seconds())+fmt.Sprintf(format, arguments...))
}

func (r *round) path(name string) string {
	return filepath.Join(r.Dir, name)
}

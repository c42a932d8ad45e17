// Command kubernetes-load sends the traffic of Kubernetes API servers and of other typical programs
// to a store, with etcd's official Go client. The program `compare` starts it
// (docs/benchmarks.md).
//
// It runs the phases that its arguments name, in order. A name may end with its own duration, as in
// "queue:50s". For each phase it prints the line "started" when the measurement begins, and one line
// of JSON when the measurement ends, so that the caller can attribute the store's work to the phase.
//
// With -role, it instead plays one part of the scenario `neighbours`: the victim or a neighbour.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"os"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// Each client stands for one API server.
	apiServers = 3
	// The number of requests that are in progress at the same time.
	workers     = 256
	objectBytes = 2048
	leaseBytes  = 500
)

// A result holds the measurements of one phase.
type result struct {
	// The number of operations that succeeded. An update that lost a conflict does not count.
	Operations int64   `json:"operations"`
	Seconds    float64 `json:"seconds"`
	// The highest 99th percentile of the watchers' lag in any period of ten seconds.
	WatchLagMs float64 `json:"watch_lag_ms"`
	// The 99th percentile of the operations' latency. On a fixed schedule, the latency counts from
	// the time at which an operation was due.
	P99Ms float64 `json:"p99_ms"`
	// The phase latency reports these instead of P99Ms.
	Percentiles []percentile `json:"percentiles,omitzero"`
}

// A load holds the clients and the settings that all phases share.
type load struct {
	endpoints            []string
	files                transport.TLSInfo
	clients              []*clientv3.Client
	objects, leases      *resource
	nodes                int
	duration             time.Duration
	compactionInterval   time.Duration
	probeWithCertificate bool
}

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "kubernetes-load:", err)
		os.Exit(1)
	}
}

func run() error {
	var l load
	endpoints := flag.String("endpoints", "", "the addresses of all members, separated by commas")
	objects := flag.Int("objects", 20_000, "the number of objects")
	leases := flag.Int("leases", 100_000, "the number of Lease objects")
	flag.IntVar(&l.nodes, "nodes", 1000, "the size of the Kubernetes cluster in the phase mix")
	flag.StringVar(&l.files.TrustedCAFile, "ca", "", "the CA certificate; omit it to connect without TLS")
	flag.StringVar(&l.files.CertFile, "cert", "", "the client certificate")
	flag.StringVar(&l.files.KeyFile, "key", "", "the client key")
	duration := flag.Duration("duration", time.Minute, "the duration of each sustained phase")
	flag.DurationVar(&l.compactionInterval, "compaction", 15*time.Second, "the interval between compactions")
	role := flag.String("role", "", "play the victim or the neighbour of this name, instead of running phases")
	flag.BoolVar(&l.probeWithCertificate, "probe-with-cert", false, "present the client certificate in the victim's probes")
	flag.Parse()
	phases := map[string]func(context.Context) (result, error){
		"create": l.create, "update": l.update, "paced": l.updateOnSchedule, "get": l.get, "list": l.list,
		"leases": l.renewLeases, "mix": l.mix, "fan-out": l.fanOut,
		"keep-alive": l.keepAlive, "separate-locks": l.separateLocks,
		"mutex": l.mutex, "queue": l.queue, "latency": l.latency,
	}
	names := strings.Join(slices.Sorted(maps.Keys(phases)), ", ")
	if *endpoints == "" || (flag.NArg() == 0) == (*role == "") || *objects < 1 || *leases < 1 || l.nodes < 1 {
		return fmt.Errorf("usage: -endpoints LIST [OPTION...] {PHASE[:DURATION]... | -role NAME}; the phases are %s", names)
	}
	l.endpoints = strings.Split(*endpoints, ",")
	l.objects = newResource("pods", *objects, objectBytes)
	l.leases = newResource("leases", *leases, leaseBytes)

	// The generator shares the CPUs with the store, so it trades memory for fewer collections.
	debug.SetGCPercent(800)
	if *role != "" {
		l.duration = *duration
		return l.play(context.Background(), *role)
	}
	if err := l.connectAPIServers(); err != nil {
		return err
	}
	for _, client := range l.clients {
		defer client.Close()
	}

	for _, argument := range flag.Args() {
		name, own, hasDuration := strings.Cut(argument, ":")
		phase, ok := phases[name]
		if !ok {
			return fmt.Errorf("there is no phase %q; the phases are %s", name, names)
		}
		if l.duration = *duration; hasDuration {
			var err error
			if l.duration, err = time.ParseDuration(own); err != nil {
				return fmt.Errorf("%s: %w", argument, err)
			}
		}
		measured, err := phase(context.Background())
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		if err := json.NewEncoder(os.Stdout).Encode(measured); err != nil {
			return err
		}
	}
	return nil
}

// start tells the caller that a measurement begins, and returns the time.
func start() time.Time {
	fmt.Println("started")
	return time.Now()
}

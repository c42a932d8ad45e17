// Command kubernetes-load sends the traffic of Kubernetes API servers to a store, with etcd's
// official Go client. The program `compare` starts it (docs/benchmarks.md).
//
// It runs the phases that its arguments name, in order. For each phase it prints the line
// "started" when the measurement begins, and one line of JSON when the measurement ends, so that
// the caller can attribute the store's CPU time to the phase.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"math"
	"os"
	"runtime/debug"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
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
}

// A load holds the clients and the settings that all phases share.
type load struct {
	clients            []*clientv3.Client
	objects, leases    *resource
	duration           time.Duration
	compactionInterval time.Duration
}

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "kubernetes-load:", err)
		os.Exit(1)
	}
}

func run() error {
	var l load
	var files transport.TLSInfo
	endpoints := flag.String("endpoints", "", "the addresses of all members, separated by commas")
	objects := flag.Int("objects", 20_000, "the number of objects")
	leases := flag.Int("leases", 100_000, "the number of Lease objects")
	flag.StringVar(&files.TrustedCAFile, "ca", "", "the CA certificate; omit it to connect without TLS")
	flag.StringVar(&files.CertFile, "cert", "", "the client certificate")
	flag.StringVar(&files.KeyFile, "key", "", "the client key")
	flag.DurationVar(&l.duration, "duration", time.Minute, "the duration of each sustained phase")
	flag.DurationVar(&l.compactionInterval, "compaction", 15*time.Second, "the interval between compactions")
	flag.Parse()
	if *endpoints == "" || flag.NArg() == 0 || *objects < 1 || *leases < 1 {
		return errors.New("usage: -endpoints LIST [OPTION...] create|update|get|list|first-keys|keys|leases...")
	}
	l.objects = newResource("pods", *objects, objectBytes)
	l.leases = newResource("leases", *leases, leaseBytes)

	// The generator shares the CPUs with the store, so it trades memory for fewer collections.
	debug.SetGCPercent(800)
	for range apiServers {
		client, err := connect(strings.Split(*endpoints, ","), files)
		if err != nil {
			return err
		}
		defer client.Close()
		l.clients = append(l.clients, client)
	}

	phases := map[string]func(context.Context) (result, error){
		"create": l.create, "update": l.update, "get": l.get,
		"list": l.list, "first-keys": l.listKeysOnce, "keys": l.listKeys, "leases": l.renewLeases,
	}
	for _, name := range flag.Args() {
		phase, ok := phases[name]
		if !ok {
			return fmt.Errorf("there is no phase %q; use create, update, get, list, first-keys, keys or leases", name)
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

func connect(endpoints []string, files transport.TLSInfo) (*clientv3.Client, error) {
	config := clientv3.Config{
		Endpoints:          endpoints,
		DialTimeout:        10 * time.Second,
		MaxCallRecvMsgSize: math.MaxInt32,
		Logger:             zap.NewNop(),
	}
	if files.TrustedCAFile != "" {
		tls, err := files.ClientConfig()
		if err != nil {
			return nil, err
		}
		config.TLS = tls
	}
	return clientv3.New(config)
}

// start tells the caller that a measurement begins, and returns the time.
func start() time.Time {
	fmt.Println("started")
	return time.Now()
}

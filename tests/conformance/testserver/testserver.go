// Package testserver gives the storage tests of Kubernetes a raftkv node in place of their etcd.
// scripts/test-conformance makes them import it instead of their own package of this name.
package testserver

import (
	"fmt"
	"testing"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.etcd.io/etcd/server/v3/embed"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"

	"raftkv/testbed/nodes"
)

// RunEtcd starts a node for one test, and returns its client. Of the settings that the tests change,
// only the progress interval applies to raftkv.
func RunEtcd(t testing.TB, changes ...func(*embed.Config)) *kubernetes.Client {
	t.Helper()
	settings := &embed.Config{WatchProgressNotifyInterval: 10 * time.Minute}
	for _, change := range changes {
		change(settings)
	}
	interval := settings.WatchProgressNotifyInterval.Milliseconds()
	cluster := nodes.Start(t, 1, fmt.Sprintf("etcd_progress_interval_ms = %d", interval))
	files := transport.TLSInfo{TrustedCAFile: cluster.CA, CertFile: cluster.Cert, KeyFile: cluster.Key}
	tls, err := files.ClientConfig()
	if err != nil {
		t.Fatal(err)
	}
	client, err := kubernetes.New(clientv3.Config{Endpoints: []string{cluster.Nodes[0].Address()}, TLS: tls})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	// A new cluster accepts transactions only a moment after its first election, and some tests do
	// not wait that long. A lease grant needs the same format, and creates no revision.
	lease, err := client.Grant(t.Context(), 60)
	if err == nil {
		_, err = client.Revoke(t.Context(), lease.ID)
	}
	if err != nil {
		t.Fatal(err)
	}
	// The tests count their reads.
	lists := storagetesting.NewKubernetesRecorder(client.Kubernetes)
	client.KV, client.Kubernetes = storagetesting.NewKVRecorder(client.KV, lists), lists
	return client
}

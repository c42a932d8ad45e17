// Runs etcd's tests/common on raftkv. scripts/test-conformance puts those tests beside this file.
// Their client is the real etcdctl, which the environment variable ETCDCTL names.
package common

import (
	"context"
	"os"
	"strings"
	"testing"

	"go.etcd.io/etcd/tests/v3/framework/config"
	"go.etcd.io/etcd/tests/v3/framework/e2e"
	intf "go.etcd.io/etcd/tests/v3/framework/interfaces"

	"raftkv/testbed/nodes"
)

// The tests that cannot pass, and why. docs/etcd.md has the same list.
var impossible = map[string]string{
	"TestAlarm":         "it needs a quota of a few KiB; the least is 16 MiB",
	"TestAuthAlarm":     "it needs a quota of a few KiB; the least is 16 MiB",
	"TestAuthJWTOnly":   "tokens that others have signed are not accepted",
	"TestAuthMemberAdd": "members are added with raftkv-cli",
	"TestMemberAdd":     "members are added with raftkv-cli",
	"TestAuthority":     "it reads the debug log of Go's HTTP/2 server",

	"TestMemberRemove/StrictReconfigCheck/NoWaitForQuorum/ThreeWithTLS": "a new cluster is healthy at once",
}

// The options that the tests expect of a runner.
var (
	WithAuth       = e2e.WithAuth
	WithAuthToken  = e2e.WithAuthToken
	WithEndpoints  = e2e.WithEndpoints
	WithHTTP2Debug = e2e.WithHTTP2Debug
	WithTCPClient  = e2e.WithTCPClient
	WithUnixClient = e2e.WithUnixClient
)

func init() {
	testRunner = runner{}
	clusterTestCases = func() []testCase {
		return []testCase{
			{name: "OneWithoutTLS", config: config.ClusterConfig{ClusterSize: 1}},
			{name: "ThreeWithTLS", config: config.ClusterConfig{ClusterSize: 3, ClientTLS: config.ManualTLS}},
		}
	}
}

type runner struct{}

func (runner) TestMain(m *testing.M) {
	e2e.BinPath.Etcdctl = os.Getenv("ETCDCTL")
	os.Exit(m.Run())
}

func (runner) BeforeTest(t testing.TB) {
	for name, reason := range impossible {
		if strings.HasPrefix(t.Name()+"/", name+"/") {
			t.Skip(reason)
		}
	}
}

func (r runner) NewCluster(_ context.Context, t testing.TB, options ...config.ClusterOption) intf.Cluster {
	// Subtests do not call BeforeTest themselves.
	r.BeforeTest(t)
	wanted := config.NewClusterConfig(options...)
	if wanted.ClientTLS == config.NoTLS {
		return cluster{Cluster: nodes.Start(t, wanted.ClusterSize, "api_plaintext = true"), scheme: "http://"}
	}
	started := nodes.Start(t, wanted.ClusterSize)
	e2e.CaPath, e2e.CertPath, e2e.PrivateKeyPath = started.CA, started.Cert, started.Key
	return cluster{Cluster: started, scheme: "https://", client: e2e.ClientConfig{ConnectionType: e2e.ClientTLS}}
}

type cluster struct {
	*nodes.Cluster
	scheme string
	client e2e.ClientConfig
}

func (c cluster) Endpoints() (endpoints []string) {
	for _, node := range c.Nodes {
		endpoints = append(endpoints, c.scheme+node.Address())
	}
	return endpoints
}

func (c cluster) Members() (members []intf.Member) {
	for _, node := range c.Nodes {
		members = append(members, member{node, c})
	}
	return members
}

func (c cluster) Client(options ...config.ClientOption) (intf.Client, error) {
	return e2e.NewEtcdctl(c.client, c.Endpoints(), options...)
}

func (c cluster) Close() error {
	c.Kill()
	return nil
}

type member struct {
	*nodes.Node
	of cluster
}

func (m member) Client() intf.Client {
	client, err := m.of.Client(WithEndpoints([]string{m.of.scheme + m.Address()}))
	if err != nil {
		panic(err)
	}
	return client
}

func (m member) Start(context.Context) error {
	return m.Node.Start()
}

// Package robustness tests clusters of real raftkv processes with etcd's official Go client.
//
// Run it with scripts/test-robustness, which provides a network namespace of its own, because partitions
// are firewall rules. RAFTKV_PROGRAMS names the directory of raftkv and raftkv-cli.
package robustness

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"raftkv/nodes"
)

const patience = nodes.Deadline

type node = nodes.Node

type cluster struct {
	*nodes.Cluster
	t *testing.T
	// The changes to each node's configuration file.
	edits map[string]string
	// The number of members that were ever added, which is used to name them.
	added    int
	replaced map[*node]bool
}

func startCluster(t *testing.T, size int, electionTimeout time.Duration) *cluster {
	// With these settings, flushes, compactions and snapshot transfers happen constantly.
	edits := map[string]string{
		`(?m)^log_segment_mib = .*`:     "log_segment_mib = 1",
		`(?m)^log_retained_mib = .*`:    "log_retained_mib = 4",
		`(?m)^\[storage\]$`:             "[storage]\nwrite_buffer_mib = 4",
		`(?m)^\[node\]$`:                "[node]\netcd_progress_interval_ms = 300",
		`(?m)^election_timeout_ms = .*`: fmt.Sprintf("election_timeout_ms = %d", electionTimeout.Milliseconds()),
	}
	c := &cluster{Cluster: nodes.StartEdited(t, size, edits), t: t, edits: edits, added: size, replaced: map[*node]bool{}}
	c.waitHealthy()
	return c
}

func (c *cluster) command(program string, arguments ...string) *exec.Cmd {
	command := exec.Command(filepath.Join(os.Getenv("RAFTKV_PROGRAMS"), program), arguments...)
	command.Env = append(os.Environ(),
		"RAFTKV_ENDPOINTS="+strings.Join(addresses(c.Nodes), ","),
		"RAFTKV_CA="+c.CA,
		"RAFTKV_CERT="+c.Cert,
		"RAFTKV_KEY="+c.Key)
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return command
}

func (c *cluster) run(program string, arguments ...string) (string, error) {
	var messages strings.Builder
	command := c.command(program, arguments...)
	command.Stderr = &messages
	output, err := command.Output()
	if err != nil {
		return "", fmt.Errorf("%s %v: %w: %s", program, arguments, err, &messages)
	}
	return string(output), nil
}

// insist repeats a command of the CLI. On a busy machine, a member can be silent for so long that a
// change of members or of the leader is refused.
func (c *cluster) insist(arguments ...string) {
	c.t.Helper()
	c.eventually(strings.Join(arguments, " "), func() bool {
		_, err := c.run("raftkv-cli", arguments...)
		return err == nil
	})
}

// countInLogs returns how often all nodes together have logged this text.
func (c *cluster) countInLogs(words string) (count int) {
	paths, err := filepath.Glob(filepath.Join(c.Dir, "*.log"))
	c.check(err)
	for _, path := range paths {
		log, err := os.ReadFile(path)
		c.check(err)
		count += strings.Count(string(log), words)
	}
	return count
}

func (c *cluster) must(output string, err error) string {
	c.t.Helper()
	c.check(err)
	return output
}

func (c *cluster) check(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// stop sends a signal, and checks that the node exits as expected after that signal.
func (c *cluster) stop(n *node, signal syscall.Signal) {
	c.check(n.Process.Signal(signal))
	if err := n.Wait(); errors.Is(err, nodes.ErrRunning) || (err != nil && signal != syscall.SIGKILL) {
		c.t.Fatalf("%s after %v: %v", n.Name(), signal, err)
	}
}

func (c *cluster) eventually(what string, condition func() bool) {
	c.t.Helper()
	for deadline := time.Now().Add(patience); !condition(); time.Sleep(200 * time.Millisecond) {
		if time.Now().After(deadline) {
			c.t.Fatalf("still waiting for %s after %v", what, patience)
		}
	}
}

// waitHealthy waits until every node is a voter, and has every entry that any node had at the time
// of the call.
func (c *cluster) waitHealthy() {
	c.t.Helper()
	var newest int64
	for _, n := range c.Nodes {
		if found, err := n.Status(); err == nil {
			newest = max(newest, found.Revision)
		}
	}
	c.eventually("a healthy cluster", func() bool {
		for _, n := range c.Nodes {
			if len(n.Exited) > 0 {
				c.t.Fatalf("%s has exited by itself: %v", n.Name(), <-n.Exited)
			}
			if found, err := n.Status(); err != nil || found.Leader == 0 || found.UnderRepair || found.Revision < newest {
				return false
			}
		}
		members, _ := c.run("raftkv-cli", "member", "list", "-o", "plain")
		return len(regexp.MustCompile(`\bvoter\b`).FindAllString(members, -1)) == len(c.Nodes)
	})
}

func (c *cluster) client(members ...*node) *clientv3.Client {
	files := transport.TLSInfo{
		TrustedCAFile: c.CA,
		CertFile:      c.Cert,
		KeyFile:       c.Key,
	}
	tls, err := files.ClientConfig()
	c.check(err)
	config := clientv3.Config{Endpoints: addresses(members), TLS: tls, DialTimeout: patience, Logger: zap.NewNop()}
	client, err := clientv3.New(config)
	c.check(err)
	c.t.Cleanup(func() { client.Close() })
	return client
}

func addresses(members []*node) []string {
	var all []string
	for _, n := range members {
		all = append(all, n.Address())
	}
	return all
}

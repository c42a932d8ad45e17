// Package robustness tests clusters of real raftkv processes with etcd's official Go client.
//
// Run it with scripts/test-robustness, which provides a network namespace of its own: the nodes have
// fixed ports, and partitions are firewall rules. RAFTKV_PROGRAMS names the directory of raftkv and
// raftkv-cli.
package robustness

import (
	"encoding/json"
	"fmt"
	"net/http"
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
)

const patience = 90 * time.Second

// With these settings, flushes, compactions and snapshot transfers happen constantly.
var smallBuffers = map[string]string{
	`(?m)^log_segment_mib = .*`:  "log_segment_mib = 1",
	`(?m)^log_retained_mib = .*`: "log_retained_mib = 4",
	`(?m)^\[storage\]$`:          "[storage]\nwrite_buffer_mib = 4",
	`(?m)^\[node\]$`:             "[node]\netcd_progress_interval_ms = 300",
}

type cluster struct {
	electionTimeout time.Duration
	t               *testing.T
	dir             string
	nodes           []*node
	// The number of members that were ever added, which is used to name them.
	added int
}

type node struct {
	name      string
	port      int
	isInitial bool
	process   *exec.Cmd
	// Receives the exit status of the process.
	exited chan error
}

type status struct {
	Leader      *int `json:"leader"`
	UnderRepair bool `json:"under_repair"`
	Revision    int64
}

func (n *node) address() string { return fmt.Sprintf("127.0.0.1:%d", n.port) }

func startCluster(t *testing.T, size int, electionTimeout time.Duration) *cluster {
	c := &cluster{t: t, dir: t.TempDir(), added: size, electionTimeout: electionTimeout}
	arguments := []string{"init", "--dir", c.dir}
	for i := range size {
		n := &node{name: fmt.Sprintf("n%d", i+1), port: 7410 + 10*i, isInitial: true}
		c.nodes = append(c.nodes, n)
		arguments = append(arguments, "--node", n.name+"="+n.address())
	}
	c.must(c.run("raftkv", arguments...))
	t.Cleanup(c.end)
	for _, n := range c.nodes {
		c.configure(n)
		c.start(n)
	}
	c.waitHealthy()
	return c
}

func (c *cluster) path(parts ...string) string {
	return filepath.Join(append([]string{c.dir}, parts...)...)
}

func (c *cluster) command(program string, arguments ...string) *exec.Cmd {
	command := exec.Command(filepath.Join(os.Getenv("RAFTKV_PROGRAMS"), program), arguments...)
	command.Env = append(os.Environ(),
		"RAFTKV_ENDPOINTS="+strings.Join(addresses(c.nodes), ","),
		"RAFTKV_CA="+c.path("admin", "ca.crt"),
		"RAFTKV_CERT="+c.path("admin", "client.crt"),
		"RAFTKV_KEY="+c.path("admin", "client.key"))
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
	paths, err := filepath.Glob(c.path("*.log"))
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

func (c *cluster) configure(n *node) {
	path := c.path(n.name, "raftkv.toml")
	text, err := os.ReadFile(path)
	c.check(err)
	for pattern, line := range smallBuffers {
		text = regexp.MustCompile(pattern).ReplaceAll(text, []byte(line))
	}
	timeout := fmt.Appendf(nil, "election_timeout_ms = %d", c.electionTimeout.Milliseconds())
	text = regexp.MustCompile(`(?m)^election_timeout_ms = .*`).ReplaceAll(text, timeout)
	c.check(os.WriteFile(path, text, 0o600))
}

func (c *cluster) start(n *node) {
	log, err := os.OpenFile(c.path(n.name+".log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	c.check(err)
	defer log.Close()
	process, exited := c.command("raftkv", "start", "--dir", c.path(n.name)), make(chan error, 1)
	process.Stderr = log
	c.check(process.Start())
	go func() { exited <- process.Wait() }()
	n.process, n.exited = process, exited
}

// stop sends a signal, and checks that the node exits as expected after that signal.
func (c *cluster) stop(n *node, signal syscall.Signal) {
	c.check(n.process.Process.Signal(signal))
	if err := c.wait(n); err != nil && signal != syscall.SIGKILL {
		c.t.Fatalf("%s after %v: %v", n.name, signal, err)
	}
}

func (c *cluster) wait(n *node) error {
	select {
	case err := <-n.exited:
		n.process = nil
		return err
	case <-time.After(patience):
		c.t.Fatalf("%s does not exit", n.name)
		return nil
	}
}

func (c *cluster) end() {
	for _, n := range c.nodes {
		if n.process != nil && n.process.Process.Kill() == nil {
			<-n.exited
		}
		if log, err := os.ReadFile(c.path(n.name + ".log")); err == nil && c.t.Failed() {
			c.t.Logf("the end of the log of %s:\n%s", n.name, log[max(0, len(log)-5000):])
		}
	}
}

func (n *node) status() (status, error) {
	var found status
	response, err := (&http.Client{Timeout: 2 * time.Second}).Get(fmt.Sprintf("http://127.0.0.1:%d/status", n.port+2))
	if err != nil {
		return found, err
	}
	defer response.Body.Close()
	err = json.NewDecoder(response.Body).Decode(&found)
	return found, err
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
	for _, n := range c.nodes {
		if found, err := n.status(); err == nil {
			newest = max(newest, found.Revision)
		}
	}
	c.eventually("a healthy cluster", func() bool {
		for _, n := range c.nodes {
			if len(n.exited) > 0 {
				c.t.Fatalf("%s has exited by itself: %v", n.name, <-n.exited)
			}
			if found, err := n.status(); err != nil || found.Leader == nil || found.UnderRepair || found.Revision < newest {
				return false
			}
		}
		members, _ := c.run("raftkv-cli", "member", "list", "-o", "plain")
		return len(regexp.MustCompile(`\bvoter\b`).FindAllString(members, -1)) == len(c.nodes)
	})
}

func (c *cluster) client(nodes ...*node) *clientv3.Client {
	files := transport.TLSInfo{
		TrustedCAFile: c.path("admin", "ca.crt"),
		CertFile:      c.path("admin", "client.crt"),
		KeyFile:       c.path("admin", "client.key"),
	}
	tls, err := files.ClientConfig()
	c.check(err)
	config := clientv3.Config{Endpoints: addresses(nodes), TLS: tls, DialTimeout: patience, Logger: zap.NewNop()}
	client, err := clientv3.New(config)
	c.check(err)
	c.t.Cleanup(func() { client.Close() })
	return client
}

func addresses(nodes []*node) []string {
	var all []string
	for _, n := range nodes {
		all = append(all, n.address())
	}
	return all
}

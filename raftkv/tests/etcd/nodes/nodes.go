// Package nodes starts raftkv clusters for the test suites of etcd and Kubernetes.
// The environment variable RAFTKV names the program.
package nodes

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

const (
	deadline = time.Minute
	// A node has three consecutive ports: for clients, for peers, and for its status page.
	portsPerNode = 3
)

// The default segments would take longer to write than most tests run.
var segmentSize = regexp.MustCompile(`log_segment_mib = \d+`)

// Cluster is a running cluster on loopback. It is stopped when its test finishes.
type Cluster struct {
	Nodes []*Node
	// CA, Cert and Key are the paths of a client's TLS files.
	CA, Cert, Key string
}

// Node is one member.
type Node struct {
	dir     string
	port    int
	process *exec.Cmd
}

// Start creates a cluster and waits for its leader. The settings are lines for the section [node].
func Start(t testing.TB, size int, settings ...string) *Cluster {
	t.Helper()
	dir, first := t.TempDir(), freePorts(size*portsPerNode)
	admin := func(name string) string { return filepath.Join(dir, "admin", name) }
	cluster := &Cluster{CA: admin("ca.crt"), Cert: admin("client.crt"), Key: admin("client.key")}
	arguments := []string{"init", "--dir", dir}
	for i := range size {
		name := fmt.Sprintf("n%d", i+1)
		node := &Node{dir: filepath.Join(dir, name), port: first + i*portsPerNode}
		cluster.Nodes = append(cluster.Nodes, node)
		arguments = append(arguments, "--node", name+"="+node.Address())
	}
	if output, err := exec.Command(os.Getenv("RAFTKV"), arguments...).CombinedOutput(); err != nil {
		t.Fatalf("raftkv init: %v\n%s", err, output)
	}
	t.Cleanup(cluster.Kill)
	for _, node := range cluster.Nodes {
		if err := node.configure(settings); err != nil {
			t.Fatal(err)
		}
		if err := node.Start(); err != nil {
			t.Fatal(err)
		}
	}
	cluster.WaitLeader(t)
	return cluster
}

// WaitLeader waits until all running nodes follow one of them, and returns its index.
func (c *Cluster) WaitLeader(t testing.TB) int {
	t.Helper()
	var leader int
	agree := func() bool {
		var leaders []int
		for _, node := range c.Nodes {
			if node.process != nil {
				id, _ := node.leader()
				leaders = append(leaders, id)
			}
		}
		leader = leaders[0] - 1
		return len(slices.Compact(leaders)) == 1 && leader >= 0 && c.Nodes[leader].process != nil
	}
	if !eventually(agree) {
		t.Fatalf("no leader within %v:\n%s", deadline, c.Nodes[0].log())
	}
	return leader
}

// Kill kills all nodes at once.
func (c *Cluster) Kill() {
	for _, node := range c.Nodes {
		node.end(syscall.SIGKILL)
	}
}

// Address is where etcd's clients connect.
func (n *Node) Address() string {
	return fmt.Sprintf("127.0.0.1:%d", n.port)
}

// Start runs the node, and waits until it responds.
func (n *Node) Start() error {
	log, err := os.Create(filepath.Join(n.dir, "log"))
	if err != nil {
		return err
	}
	defer log.Close()
	process := exec.Command(os.Getenv("RAFTKV"), "start", "--dir", n.dir)
	process.Stderr = log
	// A test that panics runs no cleanups.
	process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := process.Start(); err != nil {
		return err
	}
	n.process = process
	if !eventually(func() bool { _, err := n.leader(); return err == nil }) {
		return fmt.Errorf("the node does not answer:\n%s", n.log())
	}
	return nil
}

// Stop shuts the node down gracefully.
func (n *Node) Stop() {
	n.end(syscall.SIGTERM)
}

func (n *Node) end(signal syscall.Signal) {
	if n.process == nil {
		return
	}
	// A removed member has already exited.
	_ = n.process.Process.Signal(signal)
	_ = n.process.Wait()
	n.process = nil
}

func (n *Node) configure(settings []string) error {
	path := filepath.Join(n.dir, "raftkv.toml")
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	changed := strings.Replace(string(text), "[node]\n", "[node]\n"+strings.Join(settings, "\n")+"\n", 1)
	return os.WriteFile(path, []byte(segmentSize.ReplaceAllString(changed, "log_segment_mib = 4")), 0o600)
}

// leader returns the ID of the node's leader, or 0 if the node knows no leader.
func (n *Node) leader() (int, error) {
	client := http.Client{Timeout: deadline, Transport: &http.Transport{DisableKeepAlives: true}}
	answer, err := client.Get(fmt.Sprintf("http://127.0.0.1:%d/status", n.port+2))
	if err != nil {
		return 0, err
	}
	defer answer.Body.Close()
	var status struct{ Leader int }
	err = json.NewDecoder(answer.Body).Decode(&status)
	return status.Leader, err
}

func (n *Node) log() string {
	text, err := os.ReadFile(filepath.Join(n.dir, "log"))
	if err != nil {
		return err.Error()
	}
	return string(text)
}

func eventually(holds func() bool) bool {
	for begun := time.Now(); time.Since(begun) < deadline; time.Sleep(10 * time.Millisecond) {
		if holds() {
			return true
		}
	}
	return false
}

// freePorts returns the first of count consecutive free ports, below the ephemeral port range.
func freePorts(count int) int {
	for {
		first, free := 10_000+rand.IntN(20_000), 0
		for free < count && isFree(fmt.Sprintf("127.0.0.1:%d", first+free)) {
			free++
		}
		if free == count {
			return first
		}
	}
}

func isFree(address string) bool {
	tcp, err := net.Listen("tcp", address)
	if err != nil {
		return false
	}
	defer tcp.Close()
	udp, err := net.ListenPacket("udp", address)
	if err != nil {
		return false
	}
	defer udp.Close()
	return true
}

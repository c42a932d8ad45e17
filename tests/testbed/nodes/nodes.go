// Package nodes starts clusters for the tests that are written in Go, on loopback or on the test bed.
// The environment variable RAFTKV names the program.
package nodes

import (
	"encoding/json"
	"errors"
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

	"raftkv/testbed/bed"
)

const (
	// Deadline is long enough for a busy machine.
	Deadline = 90 * time.Second
	// A node has three consecutive ports: for clients, for peers, and for its status page.
	portsPerNode = 3
)

// Cluster is a running cluster. It is stopped when its test finishes.
type Cluster struct {
	Nodes []*Node
	// Dir has the logs, and the output of `raftkv init`.
	Dir string
	// CA, Cert and Key are the paths of a client's TLS files.
	CA, Cert, Key string
	// Program and Environment apply to the nodes that are created from now on.
	Program     string
	Environment []string
}

// Node is one member.
type Node struct {
	Dir  string
	Port int
	// Machine is 0 for a node on loopback.
	Machine bed.Machine
	// Command is the program and its arguments, and Environment has additional variables.
	Command, Environment []string
	// Log is the path of the file that receives the node's messages.
	Log string
	// Process is nil while the node is stopped.
	Process *os.Process
	// Exited receives the exit status of the process.
	Exited chan error
}

// Status is a part of a node's status page.
type Status struct {
	Node, Term, Format int
	// Leader is 0 if the node knows no leader.
	Leader              int
	UnderRepair         bool `json:"under_repair"`
	Revision, Compacted int64
	Standing            string
	Voters              []int
	VotersOutgoing      []int `json:"voters_outgoing"`
}

// Start creates a cluster on loopback and waits for its leader. The settings are lines for the section [node].
func Start(t testing.TB, size int, settings ...string) *Cluster {
	t.Helper()
	cluster := newCluster(t, t.TempDir())
	first := freePorts(size * portsPerNode)
	for i := range size {
		node := cluster.newNode(filepath.Join(cluster.Dir, fmt.Sprintf("n%d", i+1)))
		node.Port = first + i*portsPerNode
		cluster.Nodes = append(cluster.Nodes, node)
	}
	t.Cleanup(func() {
		for _, node := range cluster.Nodes {
			if t.Failed() {
				t.Logf("the end of the log of %s:\n%s", node.Name(), node.log())
			}
		}
	})
	if _, err := cluster.create(cluster.Dir, "init"); err != nil {
		t.Fatal(err)
	}
	for _, node := range cluster.Nodes {
		if err := node.configure(map[string]string{
			`(?m)^\[node\]$`: "[node]\n" + strings.Join(settings, "\n"),
			// The default segments would take longer to write than most tests run.
			`log_segment_mib = \d+`: "log_segment_mib = 4",
		}); err != nil {
			t.Fatal(err)
		}
		if err := node.Start(); err != nil {
			t.Fatal(err)
		}
	}
	cluster.WaitLeader(t)
	return cluster
}

func newCluster(t testing.TB, dir string) *Cluster {
	admin := func(name string) string { return filepath.Join(dir, "admin", name) }
	cluster := &Cluster{Dir: dir, CA: admin("ca.crt"), Cert: admin("client.crt"), Key: admin("client.key"), Program: os.Getenv("RAFTKV")}
	t.Cleanup(cluster.Kill)
	return cluster
}

func (c *Cluster) newNode(dir string) *Node {
	return &Node{Dir: dir, Command: []string{c.Program, "start", "--dir", dir}, Environment: slices.Clip(c.Environment),
		Log: filepath.Join(c.Dir, filepath.Base(dir)+".log")}
}

// create runs `raftkv init` or `raftkv restore` for the nodes, and returns its messages.
func (c *Cluster) create(dir string, arguments ...string) (string, error) {
	arguments = append(arguments, "--dir", dir)
	for _, node := range c.Nodes {
		arguments = append(arguments, "--node", node.Name()+"="+node.Address())
	}
	output, err := exec.Command(c.Program, arguments...).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("raftkv %s: %w\n%s", arguments[0], err, output)
	}
	return string(output), nil
}

// WaitLeader waits until all running nodes follow one of them, and returns its index.
func (c *Cluster) WaitLeader(t testing.TB) int {
	t.Helper()
	var leader int
	agree := func() bool {
		var leaders []int
		for _, node := range c.Nodes {
			if node.Process != nil {
				status, _ := node.Status()
				leaders = append(leaders, status.Leader)
			}
		}
		leader = leaders[0] - 1
		return len(slices.Compact(leaders)) == 1 && leader >= 0 && c.Nodes[leader].Process != nil
	}
	if !eventually(agree) {
		t.Fatalf("no leader within %v", Deadline)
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
	if n.Machine != 0 {
		return fmt.Sprintf("%s:%d", n.Machine.Address(), n.Port)
	}
	return fmt.Sprintf("127.0.0.1:%d", n.Port)
}

// Name is the name of the member and of its directory.
func (n *Node) Name() string {
	return filepath.Base(n.Dir)
}

// Start runs a node of raftkv, and waits until it responds or has exited.
func (n *Node) Start() error {
	if err := n.Launch(); err != nil {
		return err
	}
	if !eventually(func() bool { _, err := n.Status(); return err == nil || len(n.Exited) > 0 }) {
		return fmt.Errorf("%s does not respond", n.Name())
	}
	return nil
}

// Launch runs the node's command.
func (n *Node) Launch() error {
	log, err := os.OpenFile(n.Log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	command := n.Machine.Command(n.Command[0], n.Command[1:]...)
	if n.Machine == 0 {
		command = exec.Command(n.Command[0], n.Command[1:]...)
		// A test that panics runs no cleanups.
		command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	}
	command.Env = append(os.Environ(), n.Environment...)
	command.Stderr = log
	if err := command.Start(); err != nil {
		return err
	}
	exited := make(chan error, 1)
	go func() { exited <- command.Wait() }()
	n.Process, n.Exited = command.Process, exited
	return nil
}

// Stop shuts the node down gracefully.
func (n *Node) Stop() {
	n.end(syscall.SIGTERM)
}

func (n *Node) end(signal syscall.Signal) {
	if n.Process != nil {
		// A removed member has already exited.
		_ = n.Process.Signal(signal)
		_ = n.Wait()
	}
}

// ErrRunning is the result of Wait if the node has not exited in time.
var ErrRunning = errors.New("the node does not exit")

// Wait waits until the node has exited, and returns its exit status.
func (n *Node) Wait() error {
	select {
	case err := <-n.Exited:
		n.Process = nil
		return err
	case <-time.After(Deadline):
		return ErrRunning
	}
}

// configure replaces the matches of each regular expression in the node's configuration file.
func (n *Node) configure(edits map[string]string) error {
	path := filepath.Join(n.Dir, "raftkv.toml")
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	for pattern, replacement := range edits {
		text = regexp.MustCompile(pattern).ReplaceAllLiteral(text, []byte(replacement))
	}
	return os.WriteFile(path, text, 0o600)
}

// Status reads the node's status page.
func (n *Node) Status() (status Status, err error) {
	transport := &http.Transport{DisableKeepAlives: true}
	if n.Machine != 0 {
		transport.DialContext = n.Machine.Dial
	}
	client := http.Client{Timeout: 2 * time.Second, Transport: transport}
	response, err := client.Get(fmt.Sprintf("http://127.0.0.1:%d/status", n.Port+2))
	if err != nil {
		return status, err
	}
	defer response.Body.Close()
	err = json.NewDecoder(response.Body).Decode(&status)
	return status, err
}

func (n *Node) log() string {
	text, err := os.ReadFile(n.Log)
	if err != nil {
		return err.Error()
	}
	return string(text[max(0, len(text)-5000):])
}

func eventually(holds func() bool) bool {
	for begun := time.Now(); time.Since(begun) < Deadline; time.Sleep(10 * time.Millisecond) {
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

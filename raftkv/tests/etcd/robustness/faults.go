package robustness

import (
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"time"
)

// A fault affects one node or all nodes, and is over when its function returns.
type fault struct {
	name   string
	inject func(*cluster, *node)
}

var faults = []fault{
	{"kill -9", func(c *cluster, n *node) { c.restart(n, syscall.SIGKILL, outage) }},
	{"SIGTERM", func(c *cluster, n *node) { c.restart(n, syscall.SIGTERM, outage) }},
	{"SIGSTOP", (*cluster).freeze},
	{"partition", (*cluster).isolate},
	{"wipe", func(c *cluster, n *node) { c.restart(n, syscall.SIGKILL, func() { c.wipe(n) }) }},
	{"reinstall", (*cluster).reinstall},
	{"replace", (*cluster).replace},
	{"kill -9 of all", (*cluster).killAll},
}

// outage lasts for up to six seconds, which is often long enough to need a snapshot.
func outage() { time.Sleep(rand.N(6 * time.Second)) }

func (c *cluster) restart(n *node, signal syscall.Signal, meanwhile func()) {
	c.stop(n, signal)
	meanwhile()
	c.check(n.Start())
}

func (c *cluster) freeze(n *node) {
	c.check(n.Process.Signal(syscall.SIGSTOP))
	outage()
	c.check(n.Process.Signal(syscall.SIGCONT))
}

// isolate partitions a node from its peers. Its clients can still reach it.
func (c *cluster) isolate(n *node) {
	nft := func(script string) {
		if output, err := exec.Command("nft", script).CombinedOutput(); err != nil {
			c.t.Fatalf("nft: %v: %s", err, output)
		}
	}
	nft(fmt.Sprintf("add table inet partition; add chain inet partition input { type filter hook input priority 0; }; "+
		"add rule inet partition input udp dport %[1]d drop; add rule inet partition input udp sport %[1]d drop", n.Port+1))
	defer nft("delete table inet partition")
	time.Sleep(2 * time.Second)
	outage()
}

func (c *cluster) wipe(n *node) {
	c.check(os.RemoveAll(filepath.Join(n.Dir, "data")))
	c.check(os.Mkdir(filepath.Join(n.Dir, "data"), 0o700))
}

func (c *cluster) reinstall(n *node) {
	c.restart(n, syscall.SIGKILL, func() {
		c.wipe(n)
		if !c.replaced[n] {
			c.check(os.WriteFile(filepath.Join(n.Dir, "data", "FIRST_START"), nil, 0o600))
		}
	})
}

func (c *cluster) remove(n *node) {
	isListed := regexp.MustCompile(`\b` + n.Name() + `\b`).MatchString
	c.eventually("the removal of "+n.Name(), func() bool {
		if _, err := c.run("raftkv-cli", "member", "remove", n.Name()); err == nil {
			return true
		}
		// The outcome may have been unknown.
		members, err := c.run("raftkv-cli", "member", "list", "-o", "plain")
		return err == nil && !isListed(members)
	})
	// A member that is far behind does not find the removal in its log, and its operator stops it.
	process := n.Process
	operator := time.AfterFunc(15*time.Second, func() { _ = process.Signal(syscall.SIGTERM) })
	defer operator.Stop()
	c.check(n.Wait())
}

// replace removes a member, and adds a new one at the same address.
func (c *cluster) replace(n *node) {
	c.remove(n)
	c.added++
	n.Dir, c.replaced[n] = filepath.Join(c.Dir, fmt.Sprintf("n%d", c.added)), true
	invitation := strings.Fields(c.must(c.run("raftkv-cli", "member", "add", n.Name(), "--token", "--timeout", "60s")))
	token := invitation[len(invitation)-1]
	c.must(c.run("raftkv", "join", "--dir", n.Dir, "--address", n.Address(), "--no-start", token))
	c.check(n.Configure(c.edits))
	c.check(n.Start())
}

func (c *cluster) killAll(*node) {
	for _, n := range c.Nodes {
		c.stop(n, syscall.SIGKILL)
	}
	for _, n := range c.Nodes {
		c.check(n.Start())
	}
}

package nodes

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"raftkv/testbed/bed"
)

const (
	raftkvPort   = 7420
	etcdPort     = 2379
	etcdPeerPort = 2380
)

// OnMachines returns a cluster without nodes, which keeps its logs in dir. When the test finishes, its
// nodes are killed and their directories are removed.
func OnMachines(t testing.TB, dir string) *Cluster {
	cluster := newCluster(t, dir)
	t.Cleanup(func() {
		if err := cluster.Erase(); err != nil {
			t.Error(err)
		}
	})
	return cluster
}

// NewNode describes a node of raftkv that keeps its files on the disk of a machine.
func (c *Cluster) NewNode(name string, machine bed.Machine) *Node {
	node := c.newNode(filepath.Join(machine.Disk(), name))
	node.Machine, node.Port = machine, raftkvPort
	return node
}

// Init installs a new cluster of raftkv on the machines from 1 to size, without starting it.
func (c *Cluster) Init(size int) error {
	for machine := bed.Machine(1); int(machine) <= size; machine++ {
		c.Nodes = append(c.Nodes, c.NewNode(fmt.Sprintf("n%d", machine), machine))
	}
	_, err := c.Install(c.Dir, "init")
	return err
}

// Install runs `raftkv init` or `raftkv restore` in dir, and moves the nodes' directories to their machines.
func (c *Cluster) Install(dir string, arguments ...string) (messages string, err error) {
	if messages, err = c.create(dir, arguments...); err != nil {
		return "", err
	}
	for _, node := range c.Nodes {
		if output, err := exec.Command("mv", "-T", filepath.Join(dir, node.Name()), node.Dir).CombinedOutput(); err != nil {
			return "", fmt.Errorf("%w: %s", err, output)
		}
	}
	return messages, nil
}

// InitEtcd describes a cluster of etcd with plain HTTP on the machines from 1 to size. Launch starts a member.
func (c *Cluster) InitEtcd(program string, size int, flags ...string) {
	peer := func(m bed.Machine) string { return fmt.Sprintf("http://%s:%d", m.Address(), etcdPeerPort) }
	var members []string
	for machine := bed.Machine(1); int(machine) <= size; machine++ {
		node := c.NewNode(fmt.Sprintf("e%d", machine), machine)
		node.Port = etcdPort
		c.Nodes = append(c.Nodes, node)
		members = append(members, node.Name()+"="+peer(machine))
	}
	for _, node := range c.Nodes {
		node.Command = append([]string{program, "--name", node.Name(), "--data-dir", node.Dir,
			"--listen-client-urls", "http://" + node.Address(), "--advertise-client-urls", "http://" + node.Address(),
			"--listen-peer-urls", peer(node.Machine), "--initial-advertise-peer-urls", peer(node.Machine),
			"--initial-cluster", strings.Join(members, ",")}, flags...)
	}
}

// Erase kills the nodes and removes their directories.
func (c *Cluster) Erase() (err error) {
	c.Kill()
	for _, node := range c.Nodes {
		err = errors.Join(err, os.RemoveAll(node.Dir))
	}
	return err
}

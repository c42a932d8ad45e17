package robustness

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"raftkv/testbed/bed"
	"raftkv/testbed/nodes"
)

const (
	patience = nodes.Deadline
	// The memory that each node plans with.
	memoryMiB = 256
	// restartDelay is RestartSec of the systemd unit.
	restartDelay = 2 * time.Second
	// spareMachine runs additional members and rehearsals of restores.
	spareMachine bed.Machine = 8
)

// With these settings, flushes, compactions, disk reads and snapshot transfers happen constantly.
var settings = []string{
	"RAFTKV_STORAGE_LOG_SEGMENT_MIB=1",
	"RAFTKV_STORAGE_LOG_RETAINED_MIB=4",
	"RAFTKV_STORAGE_WRITE_BUFFER_MIB=4",
	"RAFTKV_STORAGE_BLOCK_CACHE_MIB=8",
	"RAFTKV_NODE_ETCD_PROGRESS_INTERVAL_MS=300",
}

// cluster has the methods that fail the test, so only the test's own goroutine may change it.
type cluster struct {
	*nodes.Cluster
	*timeline
	t       *testing.T
	members []*member
	// A number for unique names of members and files.
	named int
}

// member is a machine, whose node may be replaced by another node at the same address.
type member struct {
	machine bed.Machine
	address string
	// The test has broken something that may make the node exit, stop serving, or appear in the verdict.
	mayExit, isSick, isSuspect atomic.Bool
	isOld                      atomic.Bool
	exits                      atomic.Int64
	// The ID of the Raft member.
	id atomic.Int64
	// The node comes from `raftkv init`, and not from a join or a restore.
	isInitial bool

	// mutex protects the node's process from the supervisor.
	mutex sync.Mutex
	node  *nodes.Node
}

func program(name string) string { return filepath.Join(os.Getenv("TESTED_PROGRAMS"), name) }

// prepareCluster returns a cluster without nodes. If the test fails, its directory with the logs remains.
func prepareCluster(t *testing.T) *cluster {
	c := &cluster{t: t, timeline: &timeline{output: t.Output()}, named: int(spareMachine)}
	dir := c.must(os.MkdirTemp("", "raftkv-robustness-"))
	t.Cleanup(func() {
		if slices.ContainsFunc(c.found(), func(v violation) bool { return v.known() == nil }) {
			t.Fail()
		}
		if t.Failed() {
			t.Logf("the logs are in %s", dir)
			c.check(os.WriteFile(filepath.Join(dir, "timeline"), []byte(c.timeline.String()+"\n"), 0o600))
		} else {
			c.check(os.RemoveAll(dir))
		}
	})
	c.Cluster = nodes.OnMachines(t, dir)
	c.Program, c.Environment = program("raftkv"), settings
	return c
}

func (c *cluster) create(size int) {
	c.check(c.Init(size))
	for _, node := range c.Nodes {
		c.members = append(c.members, newMember(node))
	}
	c.startAll()
}

func newMember(node *nodes.Node) *member {
	return &member{machine: node.Machine, address: node.Address(), node: node, isInitial: true}
}

func (m *member) String() string { return fmt.Sprint("machine ", m.machine) }

func (m *member) data(pattern string) string { return filepath.Join(m.node.Dir, "data", pattern) }

func (c *cluster) newName(prefix string) string {
	c.named++
	return fmt.Sprint(prefix, c.named)
}

func (c *cluster) start(m *member) {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	if m.node.Process == nil {
		m.isOld.Store(m.node.Command[0] != program("raftkv"))
		c.check(m.node.Start())
	}
}

func (c *cluster) startAll() {
	for _, m := range c.members {
		c.start(m)
	}
	c.waitHealthy()
}

// stop shuts a node down gracefully.
func (c *cluster) stop(m *member) {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	if m.node.Process != nil {
		// A removed member may have exited.
		_ = m.node.Process.Signal(syscall.SIGTERM)
		if err := m.node.Wait(); errors.Is(err, nodes.ErrRunning) || err != nil && !m.mayExit.Load() {
			c.giveUp(nodeExits, "%v after SIGTERM: %v", m, err)
		}
	}
}

func (c *cluster) crash(m *member) {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	if m.node.Process != nil {
		if m.node.Process.Kill() != nil && !m.mayExit.Load() {
			c.violate(nodeExits, "%v had exited before it was killed", m)
		}
		if err := m.node.Wait(); errors.Is(err, nodes.ErrRunning) {
			c.check(err)
		}
	}
}

// supervise restarts a node that has exited by itself, as the systemd unit does.
func (c *cluster) supervise(m *member) {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	if m.node.Process == nil || len(m.node.Exited) == 0 {
		return
	}
	status := m.node.Wait()
	if m.exits.Add(1) == 1 {
		c.note("  %v exits: %v", m, status)
	}
	if !m.mayExit.Load() {
		c.violate(nodeExits, "%v has exited by itself: %v", m, status)
	}
	if !slices.Contains([]int{0, 2, 7, 8, 9}, exitCode(status)) {
		if err := m.node.Launch(); err != nil {
			c.t.Error(err)
		}
	}
}

// waitHealthy waits until every node is a voter, and has every revision that any node had at the time of the call.
func (c *cluster) waitHealthy() {
	var newest int64
	for _, m := range c.members {
		if status, err := m.node.Status(); err == nil {
			newest = max(newest, status.Revision)
		}
	}
	c.await("a healthy cluster", func() error {
		for _, m := range c.members {
			status, err := m.node.Status()
			if err != nil || status.Leader == 0 || status.UnderRepair || len(status.VotersOutgoing) > 0 ||
				status.Standing != "voter" || len(status.Voters) < len(c.members) || status.Revision < newest {
				return fmt.Errorf("%v has the status %+v (%v)", m, status, err)
			}
			m.id.Store(int64(status.Node))
		}
		return nil
	})
}

// fromLeader returns the members, starting with the leader.
func (c *cluster) fromLeader() []*member {
	var index int
	c.eventually("a leader", func() bool {
		index = slices.IndexFunc(c.members, func(m *member) bool {
			status, err := m.node.Status()
			return err == nil && status.Leader == status.Node
		})
		return index >= 0
	})
	return slices.Concat(c.members[index:], c.members[:index])
}

// await ends the test if an attempt does not succeed in time.
func (c *cluster) await(what string, attempt func() error) {
	err := retry(statedLimits.served, attempt)
	if err != nil {
		c.note("  waiting for %s: %.300v", what, err)
		err = retry(patience-statedLimits.served, attempt)
	}
	if err != nil {
		c.giveUp(neverFinishes, "still waiting for %s after %v: %v", what, patience, err)
	}
}

func (c *cluster) eventually(what string, condition func() bool) {
	c.await(what, func() error { return unless(condition(), "it has not happened") })
}

// giveUp ends the test after a violation. It fails even if that is known, because the history remains unchecked.
func (c *cluster) giveUp(broken rule, format string, arguments ...any) {
	c.violate(broken, format, arguments...)
	c.t.Fatal("the run cannot continue: " + fmt.Sprintf(format, arguments...))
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

func retry(limit time.Duration, attempt func() error) error {
	for deadline := time.Now().Add(limit); ; time.Sleep(200 * time.Millisecond) {
		if err := attempt(); err == nil || time.Now().After(deadline) {
			return err
		}
	}
}

func unless(holds bool, format string, arguments ...any) error {
	if holds {
		return nil
	}
	return fmt.Errorf(format, arguments...)
}

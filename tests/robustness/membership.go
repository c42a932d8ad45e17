package robustness

import (
	"fmt"
	"os"
	"slices"
	"strings"
)

// remove takes a member out of the cluster if it is listed, and deletes its files.
func (c *cluster) remove(m *member) {
	name := m.node.Name()
	m.mayExit.Store(true)
	others := slices.DeleteFunc(slices.Clone(c.members), func(other *member) bool { return other == m })
	admin := c.user("admin").at(others...)
	c.await("the removal of "+name, func() error {
		_, removal := admin.cli(c.t.Context(), "member", "remove", name)
		members, err := admin.cli(c.t.Context(), "member", "list", "-o", "plain")
		if err != nil || !slices.Contains(strings.Fields(members), name) {
			return err
		}
		if removal == nil {
			c.violate(falseSuccess, "%s is still listed after its removal", name)
		}
		return fmt.Errorf("it is still listed: %w", removal)
	})
	// A member that is far behind does not find the removal in its log, so its operator stops it.
	c.stop(m)
	c.check(os.RemoveAll(m.node.Dir))
	m.mayExit.Store(false)
}

// join adds a member with a token, and starts it.
func (c *cluster) join(m *member) error {
	printed, err := c.cli("member", "add", m.node.Name(), "--token")
	if err != nil {
		return err
	}
	words := strings.Fields(printed)
	if _, err := output(m.machine.Command(c.Program, "join", "--dir", m.node.Dir, "--address", m.address, "--no-start", words[len(words)-1])); err != nil {
		return err
	}
	c.start(m)
	return nil
}

// renew gives a stopped member's machine a node with another name and no files.
func (c *cluster) renew(m *member) {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	*m.node = *c.NewNode(c.newName("n"), m.machine)
	m.isInitial = false
}

func replaceMember(r *run, s scene) (verification, error) {
	m := s.victim
	r.excuse(m)
	r.remove(m)
	r.renew(m)
	r.await("the join of "+m.node.Name(), func() error { return r.join(m) })
	return nil, nil
}

// addMember lets a member join during the fault, and removes it afterwards.
func addMember(r *run, s scene) (verification, error) {
	m := newMember(r.NewNode(r.newName("n"), spareMachine))
	r.Nodes = append(r.Nodes, m.node)
	r.afterwards(func() {
		r.remove(m)
		r.Nodes = r.Nodes[:len(r.members)]
	})
	if err := r.join(m); err != nil {
		return nil, err
	}
	isVoter := func() error {
		status, err := m.node.Status()
		return unless(status.Standing == "voter", "%s has not become a voter: %+v (%v)", m.node.Name(), status, err)
	}
	// Otherwise, the node must become a voter when the fault has ended.
	if !r.mayStall.Load() && !s.isLinkFull {
		if err := retry(patience, isVoter); err != nil {
			r.violate(joinStalls, "%v", err)
		}
	}
	return isVoter, nil
}

// upgradeOne installs the current program on one more member, so the next step has mixed versions.
func (r *run) upgradeOne() (wasOld bool) {
	index := slices.IndexFunc(r.members, func(m *member) bool { return m.isOld.Load() })
	if index < 0 {
		return false
	}
	m := r.members[index]
	r.beginStep("upgrade")
	r.note("upgrade of %v", m)
	r.excuse(m)
	r.stop(m)
	m.node.Command[0] = program("raftkv")
	r.start(m)
	r.recover()
	return true
}

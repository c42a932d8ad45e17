package judge

import (
	"context"
	"errors"
	"time"

	"raftkv/testbed/bed"
	"raftkv/testbed/nodes"
)

type fault struct {
	name string
	on   func(bed.Machine) bed.Fault
	// affects chooses the victims by their index and the leader's index.
	affects func(node, leader int) bool
}

// In a scenario, each fault begins and ends while the preceding fault lasts.
var scenarios = [][]fault{
	{{"crash of the leader", crash, leader}},
	{{"partition of the leader", partition, leader}},
	{{"crash of all nodes", crash, all}},
	{{"pause of the leader", pause, leader}},
	{{"packet loss at the leader", loss, leader}},
	// The leader leaves behind requests that are replicated but not acknowledged.
	{{"slow syncs on all nodes", slowSyncs, all}, {"crash of the leader", crash, leader}},
	// The first node, whose status the workload polls, restarts without a quorum.
	{{"crash of the majority", crash, allButFirst}, {"crash of the remaining node", crash, first}},
	{{"crash of a follower", crash, follower}},
	{{"partition of a follower", partition, follower}},
	{{"pause of a follower", pause, follower}},
	{{"slow syncs on the leader", slowSyncs, leader}},
}

func leader(node, leader int) bool   { return node == leader }
func follower(node, leader int) bool { return node == (leader+1)%clusterSize }
func all(_, _ int) bool              { return true }
func first(node, _ int) bool         { return node == 0 }
func allButFirst(node, _ int) bool   { return node != 0 }

func crash(m bed.Machine) bed.Fault { return bed.Fault{Machine: m, Crash: true} }

func pause(m bed.Machine) bed.Fault { return bed.Fault{Machine: m, Pause: true} }

// The clients still reach a partitioned node, so it has the opportunity to serve stale data.
func partition(m bed.Machine) bed.Fault {
	return bed.Fault{Link: &bed.Link{From: []bed.Machine{m}, BothWays: true, Loss: 1}}
}

func loss(m bed.Machine) bed.Fault {
	return bed.Fault{Link: &bed.Link{From: []bed.Machine{m}, BothWays: true, Loss: 0.15}}
}

// The workload abandons a request after 200 ms, so most writes still succeed with this delay.
func slowSyncs(m bed.Machine) bed.Fault {
	return bed.Fault{Machine: m, Disk: &bed.Disk{Call: bed.Sync, Delay: 50 * time.Millisecond}}
}

// disturb runs one scenario after another until the context ends.
func (r *round) disturb(ctx context.Context) error {
	// A round has time for only a few scenarios, so consecutive seeds begin with each scenario in turn.
	for next := int(r.seed % uint64(len(scenarios))); ; next = r.random.IntN(len(scenarios)) {
		// A fault proves little unless writes are under way.
		_, revision, _ := r.awaitLeader(ctx, 0)
		sleep(ctx, r.between(500*time.Millisecond, time.Second))
		leader, revision, found := r.awaitLeader(ctx, revision)
		if !found {
			return nil
		}
		r.note("%s leads at revision %d", r.Nodes[leader].Name(), revision)
		if err := r.cause(ctx, scenarios[next], leader); err != nil {
			return err
		}
	}
}

func (r *round) cause(ctx context.Context, scenario []fault, leader int) (err error) {
	if err := r.checkRunning(); err != nil {
		return err
	}
	fault := scenario[0]
	var injections []*bed.Injection
	var crashed []*nodes.Node
	var names []string
	for index, node := range r.Nodes {
		if !fault.affects(index, leader) {
			continue
		}
		description := fault.on(node.Machine)
		injection, failure := bed.Inject(description)
		if err = failure; err != nil {
			break
		}
		injections = append(injections, injection)
		names = append(names, node.Name())
		if description.Crash {
			// The exit status only names the signal.
			_ = node.Wait()
			crashed = append(crashed, node)
		}
	}
	r.note("%s %v", fault.name, names)
	if len(scenario) > 1 && sleep(ctx, r.between(300*time.Millisecond, 600*time.Millisecond)) {
		err = errors.Join(err, r.cause(ctx, scenario[1:], leader))
	}
	// Both stores start an election after one to two seconds, so only some faults cause one.
	sleep(ctx, r.between(300*time.Millisecond, 2500*time.Millisecond))
	effective := true
	for _, injection := range injections {
		awaitEffect(ctx, injection)
		if failure := injection.End(); errors.Is(failure, bed.ErrNoEffect) {
			effective = false
		} else {
			err = errors.Join(err, failure)
		}
	}
	if effective {
		r.faults++
		r.note("end of the %s", fault.name)
	} else {
		r.note("end of the %s, without an effect", fault.name)
	}
	return errors.Join(err, launch(crashed))
}

func awaitEffect(ctx context.Context, injection *bed.Injection) {
	for {
		if effect, err := injection.Effect(); effect > 0 || err != nil || !sleep(ctx, pollInterval) {
			return
		}
	}
}

func (r *round) between(shortest, longest time.Duration) time.Duration {
	return shortest + time.Duration(r.random.Int64N(int64(longest-shortest)))
}

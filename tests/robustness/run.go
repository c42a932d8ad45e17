package robustness

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"os/exec"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"raftkv/testbed/bed"
)

// limits are the bounds that the checks enforce.
type limits struct {
	// A client of a healthy majority is served within this time.
	served time.Duration
	// The verdict names a lasting fault within this time, and forgets it as quickly.
	named       time.Duration
	memoryBytes int64
	// How many of the times that were reported as backed up are restored.
	restores int
}

var statedLimits = limits{served: 10 * time.Second, named: 30 * time.Second, memoryBytes: memoryMiB << 20, restores: 3}

var slowness = flag.Int("slowness", 1, "a factor for time limits and the pauses of clients, for a development build or a busy machine")

func slowed(duration time.Duration) time.Duration { return duration * time.Duration(*slowness) }

// run executes a plan.
type run struct {
	*cluster
	plan   plan
	limits limits
	// The current fault leaves no healthy majority, or stops writes as the manual says.
	mayStall atomic.Bool
	// The leader has a fault that delays its handover.
	isHandoverSlow atomic.Bool
	usage          map[*member][]usage
	cleanups       []func()

	// A restore begins a new history, and replaces these fields.
	traffic  *traffic
	monitors *tasks
	verdicts *verdicts
	admin    *clientv3.Client
	backup   *exec.Cmd
	// The test has removed nothing from the backup since this time.
	backupIntactSince time.Time
}

// scene is a step whose positions have become members.
type scene struct {
	// other is the leader, or a follower if the leader is the victim.
	victim, other *member
	variant       int
	isLinkFull    bool
}

func startRun(t *testing.T, p plan, l limits) *run {
	r := &run{cluster: prepareCluster(t), plan: p, limits: l, usage: map[*member][]usage{}}
	r.note("seed %d: %v", p.seed, p)
	r.setUp()
	r.beginHistory()
	r.recover()
	return r
}

func (r *run) execute() {
	for _, s := range r.plan.steps {
		r.upgradeOne()
		r.perform(s)
	}
	for r.upgradeOne() {
	}
	r.beginStep()
	r.note("final checks")
	r.checkCreep()
	r.endHistory()
}

// beginHistory starts the clients and the checks that run beside the steps.
func (r *run) beginHistory() {
	r.monitors = newTasks(r.t)
	r.admin = r.etcd(r.monitors.ctx, r.user("admin"))
	if r.plan.auditing {
		r.insist("audit", "enable")
	}
	if r.plan.access {
		r.startIntruder()
	}
	r.traffic = startTraffic(r.cluster, startHistory(r.cluster, r.monitors), !r.plan.earlyCompaction)
	r.startRevoker()
	r.backupIntactSince = time.Now()
	r.startBackup()
	r.verdicts = r.watchVerdicts()
	r.startProbes()
	for _, m := range r.members {
		r.monitors.repeat(restartDelay, func(context.Context) { r.supervise(m) })
		r.monitors.repeat(200*time.Millisecond, func(context.Context) { r.checkMemory(m) })
	}
}

// endHistory stops the clients, and checks what they have seen and what was backed up.
func (r *run) endHistory() (*model, []time.Time) {
	r.await("every kind of traffic", r.traffic.coverage)
	r.traffic.awaitWatches(r.cluster)
	backedUp := r.awaitBackup()
	r.traffic.finish()
	recorded := r.checkSafety(r.traffic.history)
	r.stopBackup()
	r.monitors.finish()
	return recorded, r.checkRecovery(recorded, backedUp)
}

func (r *run) perform(s step) {
	ordered := r.fromLeader()
	var scenes []scene
	var victims []*member
	for _, position := range s.victims {
		scenes = append(scenes, scene{ordered[position], ordered[max(0, 1-position)], s.variant, s.fault.fillsLink})
		victims = append(victims, ordered[position])
	}
	r.beginStep(s.fault.name, s.action.name)
	r.note("%v: %v, while %v leads", s, victims, ordered[0])

	r.isHandoverSlow.Store(s.fault.delaysHandover && slices.Contains(victims, ordered[0]))
	var remedies []remedy
	if s.fault.inject != nil {
		for _, each := range scenes {
			r.expect(s.fault, each)
			remedies = append(remedies, s.fault.inject(r, each))
		}
	}
	began := time.Now()
	verify := r.act(s, scenes[0])
	if len(remedies) > 0 {
		time.Sleep(time.Until(began.Add(cmp.Or(s.duration, r.servedLimit()+2*probeInterval))))
		if s.duration == 0 && !s.fault.isSilent {
			r.checkNamed(s.fault, victims, began)
		}
		r.note("  the fault ends")
	}
	for _, heal := range remedies {
		heal()
	}
	r.waitHealthy()
	if verify != nil {
		if err := retry(r.limits.named, verify); err != nil {
			r.violate(falseSuccess, "the %s has exited with 0, but %v", s.action.name, err)
		}
	}
	r.recover()
}

// act performs the action of a step. During a fault, a command may fail as long as it says so.
func (r *run) act(s step, where scene) (verify verification) {
	if s.action.perform == nil {
		return nil
	}
	r.await("the "+s.action.name, func() (err error) {
		if verify, err = s.action.perform(r, where); err != nil {
			verify = nil
			r.note("  %.300v", err)
			if s.fault.inject == nil {
				r.cleanUp()
				time.Sleep(restartDelay)
				return err
			}
		}
		return nil
	})
	return verify
}

// expect tells the checks what a fault may cause.
func (r *run) expect(f fault, s scene) {
	s.victim.mayExit.Store(f.mayExit)
	r.mayStall.Store(f.scope == ofMajority || f.stopsWrites)
	switch f.scope {
	case ofMember:
		r.excuse(s.victim)
	case ofPath:
		s.victim.isSuspect.Store(true)
	case ofLink:
		s.victim.isSuspect.Store(true)
		s.other.isSuspect.Store(true)
	case ofMajority, ofNobody:
	}
}

func (r *run) excuse(m *member) {
	m.isSick.Store(true)
	m.isSuspect.Store(true)
}

// afterwards delays a function until the fault of the step has ended.
func (r *run) afterwards(cleanup func()) { r.cleanups = append(r.cleanups, cleanup) }

func (r *run) cleanUp() {
	for _, cleanup := range r.cleanups {
		cleanup()
	}
	r.cleanups = nil
}

// recover waits until the cluster is healthy, and withdraws all excuses.
func (r *run) recover() {
	r.cleanUp()
	r.waitHealthy()
	r.checkCalm()
	r.mayStall.Store(false)
	r.isHandoverSlow.Store(false)
	for _, m := range r.members {
		m.mayExit.Store(false)
		m.isSick.Store(false)
		m.isSuspect.Store(false)
		m.exits.Store(0)
		// The manual leaves the files of a finished repair to the operator.
		if err := bed.Strike(bed.Fault{Machine: m.machine, Delete: m.data("damaged-*")}); !errors.Is(err, bed.ErrNoEffect) {
			r.check(err)
		}
		r.usage[m] = append(r.usage[m], m.measure())
	}
}

// Package robustness tests the whole product on the test bed: features, faults and an operator at once.
// scripts/test-robustness runs it, and docs/testing.md states what it checks.
package robustness

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"time"
)

// A plan is everything that a seed chooses. The timing of the processes differs from run to run.
type plan struct {
	seed  uint64
	size  int
	start start
	// The features. Without earlyCompaction, a client compacts as Kubernetes does.
	access, quotas, auditing, earlyCompaction, backup bool
	// These delays apply to all members for the whole run.
	roundTrip, syncDelay time.Duration
	steps                []step
}

type start string

const (
	newCluster  start = "a new cluster"
	fromEtcd    start = "a migration from etcd"
	lastRelease start = "an upgrade from the last release"
)

// A step has a fault, an action of the operator, or both at once. The cluster recovers after each step.
type step struct {
	fault  fault
	action action
	// The positions of the affected members, where 0 is the leader. They are always a minority.
	victims []int
	// A fault without a duration lasts until the limits for progress and for the verdict have been tested.
	duration time.Duration
	// variant chooses the remaining details.
	variant int
}

// newPlan uses only the faults and the actions whose names match the patterns.
func newPlan(seed uint64, steps int, faultNames, actionNames *regexp.Regexp) plan {
	random := rand.New(rand.NewPCG(seed, 0))
	often := func() bool { return random.IntN(3) > 0 }
	p := plan{
		seed:   seed,
		size:   pick(random, 3, 3, 3, 3, 3, 5, 5, 7),
		start:  pick(random, newCluster, newCluster, fromEtcd, lastRelease),
		access: often(), quotas: often(), auditing: often(), earlyCompaction: !often(), backup: often(),
		roundTrip: pick(random, 0, 0, 2*time.Millisecond, 30*time.Millisecond),
		syncDelay: pick(random, 0, 3*time.Millisecond),
	}
	possibleFaults := slices.DeleteFunc(slices.Clone(faults), func(f fault) bool {
		return !faultNames.MatchString(f.name) || f.needsBackup && !p.backup
	})
	possibleActions := slices.DeleteFunc(slices.Clone(actions), func(a action) bool {
		return !actionNames.MatchString(a.name) || a.needsAuditing && !p.auditing
	})
	for range steps {
		s := step{variant: random.IntN(1000), victims: random.Perm(p.size)[:1+random.IntN(p.size/2)]}
		if random.IntN(4) == 0 && !slices.Contains(s.victims, 0) {
			s.victims[0] = 0
		}
		if often() {
			s.action = pick(random, possibleActions...)
		}
		if s.action.name == "" || !s.action.isExclusive && random.IntN(5) > 0 {
			s.fault = pick(random, possibleFaults...)
		}
		if s.fault.scope >= ofLink || s.fault.inject == nil {
			s.victims = s.victims[:1]
		}
		if !often() {
			s.duration = time.Duration(1+random.IntN(6000)) * time.Millisecond
		}
		p.steps = append(p.steps, s)
	}
	return p
}

// pick returns the zero value if there is no choice.
func pick[T any](random *rand.Rand, choices ...T) (chosen T) {
	if len(choices) > 0 {
		chosen = choices[random.IntN(len(choices))]
	}
	return chosen
}

func (p plan) String() string {
	var features []string
	for name, isOn := range map[string]bool{"access control": p.access, "quotas": p.quotas, "auditing": p.auditing,
		"early compaction": p.earlyCompaction, "continuous backup": p.backup} {
		if isOn {
			features = append(features, name)
		}
	}
	slices.Sort(features)
	return fmt.Sprintf("%s of %d nodes with [%s], round trips of %v and syncs of %v",
		p.start, p.size, strings.Join(features, ", "), p.roundTrip, p.syncDelay)
}

func (s step) String() string {
	fault := s.fault.name
	if fault != "" && s.duration == 0 {
		fault += " (lasting)"
	}
	return strings.Trim(fault+" + "+s.action.name, " +")
}

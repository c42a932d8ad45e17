package robustness

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"
)

// verdict is the response of /raft/health. Its level is empty if the node has not responded.
type verdict struct {
	Level           string
	Problems        []problem
	LastBackup      int64 `json:"last_backup"`
	BackedUpThrough int64 `json:"backed_up_through"`
	asked           time.Time
}

type problem struct {
	Kind, Level, Message string
	Node                 int64
}

// verdicts has what all members have said about the cluster.
type verdicts struct {
	mutex  sync.Mutex
	latest map[*member]verdict
	all    []observation
}

type observation struct {
	observer *member
	verdict
}

// watchVerdicts keeps asking each member, and checks that healthy members do not blame each other.
func (r *run) watchVerdicts() *verdicts {
	all := &verdicts{latest: map[*member]verdict{}}
	for _, observer := range r.members {
		web := r.web(r.user("admin").at(observer))
		seen := streaks{}
		r.monitors.repeat(2*checkInterval, func(ctx context.Context) {
			ctx, cancel := context.WithTimeout(ctx, r.limits.served/4)
			defer cancel()
			v := verdict{asked: time.Now()}
			// A node that does not respond has no verdict.
			_, _ = web.send(ctx, "GET", "/raft/health", "", &v)
			all.add(observer, v)
			for _, m := range r.members {
				isBlamed := slices.ContainsFunc(v.Problems, func(p problem) bool { return p.names(m) && p.Level != "warning" })
				isInnocent := !r.mayStall.Load() && !observer.isSuspect.Load() && !m.isSuspect.Load()
				if seen.observe(m.address, isBlamed && isInnocent) > r.limits.served {
					r.violate(wrongBlame, "%v has blamed the healthy %v for %v: %v", observer, m, r.limits.served, v)
				}
			}
		})
	}
	return all
}

func (p problem) names(m *member) bool {
	return p.Node == m.id.Load() || p.Kind == "full" && strings.Contains(p.Message, fmt.Sprintf("node %d ", m.id.Load()))
}

func (p problem) String() string { return fmt.Sprintf("(%s: %.150s)", p.Kind, p.Message) }

func (v verdict) String() string { return fmt.Sprintf("%q %v", v.Level, v.Problems) }

// isOK ignores the notices of an early compaction and of a gap in the backup, which remain for an hour.
func (v verdict) isOK() bool {
	return v.Level != "" && !slices.ContainsFunc(v.Problems, func(p problem) bool {
		return p.Kind != "compacts_early" && p.Kind != "backup_gap"
	})
}

func (v *verdicts) add(observer *member, latest verdict) {
	v.mutex.Lock()
	defer v.mutex.Unlock()
	v.latest[observer] = latest
	v.all = append(v.all, observation{observer, latest})
}

func (v *verdicts) between(from, to time.Time) []observation {
	v.mutex.Lock()
	defer v.mutex.Unlock()
	return slices.DeleteFunc(slices.Clone(v.all), func(o observation) bool { return o.asked.Before(from) || o.asked.After(to) })
}

func (v *verdicts) areOK(observers []*member, since time.Time) error {
	v.mutex.Lock()
	defer v.mutex.Unlock()
	for _, m := range observers {
		if latest := v.latest[m]; !latest.isOK() || latest.asked.Before(since) {
			return fmt.Errorf("%v says %v", m, latest)
		}
	}
	return nil
}

func (v *verdicts) isFull() bool {
	v.mutex.Lock()
	defer v.mutex.Unlock()
	for _, latest := range v.latest {
		if slices.ContainsFunc(latest.Problems, func(p problem) bool { return p.Kind == "full" }) {
			return true
		}
	}
	return false
}

// needsSnapshot reports whether a member says about itself that it is catching up from a snapshot.
func (v *verdicts) needsSnapshot(m *member) bool {
	v.mutex.Lock()
	defer v.mutex.Unlock()
	return slices.ContainsFunc(v.latest[m].Problems, func(p problem) bool {
		return p.names(m) && p.Kind == "behind" && strings.Contains(p.Message, "from a snapshot")
	})
}

// checkNamed waits until every unaffected member names each victim.
func (r *run) checkNamed(f fault, victims []*member, began time.Time) {
	deadline := began.Add(r.limits.named)
	says := func(observer *member, isRight func(problem) bool) error {
		var last verdict
		for _, o := range r.verdicts.between(began, deadline) {
			if o.observer == observer && o.Level != "" {
				last = o.verdict
			}
		}
		return unless(slices.ContainsFunc(last.Problems, isRight), "%v says %v", observer, last)
	}
	isNamed := func(victim *member) error {
		if f.scope == ofMajority {
			return says(victim, func(p problem) bool { return p.Level == "failed" })
		}
		isCulprit := func(p problem) bool {
			return slices.ContainsFunc(r.members, func(m *member) bool {
				return p.names(m) && (m == victim || f.scope == ofLink && m.isSuspect.Load())
			})
		}
		// A node that has set its damaged files aside has ended the fault itself.
		if victim.hasStartedRepair() {
			return nil
		}
		for _, observer := range r.members {
			if err := says(observer, isCulprit); err != nil && !observer.isSuspect.Load() {
				return err
			}
		}
		return nil
	}
	for _, victim := range victims {
		err := retry(time.Until(deadline), func() error { return isNamed(victim) })
		if err != nil && !(f.mayHeal && r.restartsIntact(victim)) {
			r.violate(faultUnnamed, "%v after the %s of %v, %v", r.limits.named, f.name, victim, err)
		}
	}
}

// restartsIntact reports whether a node has all the files that a start needs.
func (r *run) restartsIntact(m *member) bool {
	r.note("  a restart of %v shows whether the fault has healed", m)
	r.crash(m)
	r.start(m)
	started := time.Now()
	return retry(r.limits.named, func() error { return r.verdicts.areOK([]*member{m}, started) }) == nil && !m.hasStartedRepair()
}

// checkCalm waits until all members and `raftkv-cli health` agree that nothing is wrong.
func (r *run) checkCalm() {
	healed := time.Now()
	var noted sync.Once
	if err := retry(r.limits.named, func() error {
		if err := r.verdicts.areOK(r.members, healed); err != nil {
			if time.Since(healed) > statedLimits.served {
				noted.Do(func() { r.note("  %v", err) })
			}
			return err
		}
		_, err := r.cli("health", "--strict")
		return err
	}); err != nil {
		r.violate(falseAlarm, "%v after the recovery, %v", r.limits.named, err)
	}
}

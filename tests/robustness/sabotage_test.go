package robustness

import (
	"slices"
	"testing"

	"raftkv/testbed/bed"
)

// Each check must fail if a real cluster is broken behind the back of the run, or if the run is lied to.
func TestEveryCheckCanFail(t *testing.T) {
	r := startRun(t, plan{size: 3, start: newCluster, access: true, backup: true}, statedLimits)
	first := r.members[0]
	// expect runs a sabotage, and repairs it when all of these rules are violated.
	expect := func(sabotage func() remedy, rules ...rule) {
		r.beginStep()
		r.note("sabotage for %v", rules)
		repair := sabotage()
		for _, expected := range rules {
			r.eventually(string(expected), func() bool {
				return slices.ContainsFunc(r.found(), func(v violation) bool { return v.rule == expected })
			})
		}
		if repair != nil {
			repair()
			r.awaitProbes()
		}
		r.timeline.mutex.Lock()
		defer r.timeline.mutex.Unlock()
		r.violations = nil
	}
	if found := r.found(); len(found) > 0 {
		t.Fatalf("the checks fail without a sabotage: %v", found)
	}

	expect(func() remedy {
		r.insist("role", "add", "spy")
		r.insist("role", "grant", "spy", "read", "--prefix", "")
		r.insist("user", "grant", "guest", "spy")
		r.insist("user", "revoke", "probe", programRole)
		first.isSuspect.Store(true)
		return func() {
			r.insist("role", "delete", "spy")
			r.insist("user", "grant", "probe", programRole)
			r.recover()
		}
	}, intrusion, majorityStalls, clientStranded, falseOK)

	expect(func() remedy {
		// The put must not count as rejected in the real history, which is checked below.
		unrecorded := &traffic{history: &history{}}
		r.useCredential(t.Context(), unrecorded, []*web{r.web(r.user(holder).at(first))}, true)
		r.traffic.update(func() {
			for _, o := range unrecorded.operations {
				o.rejected = false
				r.traffic.operations = append(r.traffic.operations, o)
			}
		})
		return nil
	}, revokedServed)

	expect(func() remedy {
		imaginary := fault{name: "imaginary fault", inject: func(*run, scene) remedy { return func() {} }}
		reverted := action{name: "reverted change", perform: func(r *run, s scene) (verification, error) {
			defer r.insist("settings", "unset", "leases_max")
			return changeSetting(r, s)
		}}
		r.perform(step{fault: imaginary, action: reverted, victims: []int{1}, variant: 1})
		return nil
	}, faultUnnamed, falseSuccess)

	expect(func() remedy {
		resume := r.inject(bed.Fault{Machine: first.machine, Pause: true})
		r.checkCalm()
		resume()
		r.check(bed.Strike(bed.Fault{Machine: first.machine, Crash: true}))
		return r.recover
	}, wrongBlame, falseAlarm, nodeExits)

	expect(func() remedy {
		for range 2 * slack["descriptors"] {
			r.fill(r.etcd(t.Context(), r.user("admin").at(first)), "/leak", 1, uniqueBytes)
		}
		impatient := &run{cluster: r.cluster, usage: r.usage, limits: limits{memoryBytes: 1 << 20}}
		impatient.checkCreep()
		impatient.checkMemory(first)
		return nil
	}, creep, overMemory)

	recorded, times := r.endHistory()
	if found := r.found(); len(found) > 0 {
		t.Fatalf("the checks fail after the repairs: %v", found)
	}
	expect(func() remedy {
		recorded.operations = append(recorded.operations, operation{revision: recorded.last() + 1})
		r.checkRecovery(recorded, times[:1])
		delete(recorded.versions, coldPrefix+"0")
		r.checkRecovery(recorded, times[:1])
		r.check(bed.Strike(bed.Fault{Machine: bed.Client, Delete: backupDir + "/*.changes"}))
		r.checkRecovery(recorded, times[:1])
		return nil
	}, wrongTime, wrongRestore, notRestorable)

	expect(func() remedy {
		h := startHistory(r.cluster, newTasks(t))
		h.initial = append(h.initial, pair{key: "/lost", mod: 2, version: 1})
		r.checkSafety(h)
		return nil
	}, wrongHistory)
}

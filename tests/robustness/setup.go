package robustness

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"sync"

	clientv3 "go.etcd.io/etcd/client/v3"

	"raftkv/testbed/bed"
	"raftkv/testbed/nodes"
)

const (
	// These keys exceed the block cache and the retained log, so reads reach the disk and repairs need a snapshot.
	coldPrefix = "/cold/"
	coldKeys   = 100
	// The role of all ordinary users, which covers the keys that begin with a slash.
	programRole = "program"
)

func (r *run) setUp() {
	r.Environment = append(settings, fmt.Sprint("RAFTKV_RESOURCES_MEMORY_MIB=", memoryMiB))
	r.slowDown()
	if r.plan.start == lastRelease {
		r.Program = r.tool("RELEASED_SERVER", "last-release")
	}
	r.create(r.plan.size)
	r.Program = program("raftkv")
	if r.plan.start == fromEtcd {
		r.migrate()
	}
	ctx, cancel := context.WithCancel(r.t.Context())
	defer cancel()
	admin := r.etcd(ctx, r.user("admin"))
	// A new cluster of the last release accepts this only after it has raised its format.
	r.insist("settings", "set", "compact_early", fmt.Sprint(r.plan.earlyCompaction))
	r.fill(admin, coldPrefix, coldKeys, 100_000)
	r.insist("role", "add", programRole)
	r.insist("role", "grant", programRole, "read-write", "--prefix", "/")
	for _, name := range []string{"app", "probe", "uploader", "neighbour", holder} {
		r.addUser(admin, name, programRole)
	}
	if r.plan.access {
		r.prepareIntruder(admin)
		r.insist("auth", "enable", "--become-root")
	} else {
		r.insist("auth", "disable")
	}
	if r.plan.quotas {
		// The traffic keeps running into both quotas.
		r.insist("quota", "set", "--prefix", objectPrefix, "--keys", fmt.Sprint(objects*5/6))
		r.insist("quota", "set", "--user", "app", "--rate", "50")
	}
	if r.plan.earlyCompaction {
		r.insist("settings", "set", "compact_age_min", "15s")
		r.insist("settings", "set", "quota_mib", "64")
	}
	r.t.Cleanup(func() {
		r.stopBackup()
		r.check(os.RemoveAll(backupDir))
	})
}

// slowDown gives all machines the plan's delays.
func (r *run) slowDown() {
	var delays []bed.Fault
	if r.plan.roundTrip > 0 {
		delays = append(delays, bed.Fault{Link: &bed.Link{Delay: r.plan.roundTrip / 2}})
	}
	for machine := bed.Machine(1); r.plan.syncDelay > 0 && int(machine) <= r.plan.size; machine++ {
		delays = append(delays, bed.Fault{Machine: machine, Disk: &bed.Disk{Call: bed.Sync, Delay: r.plan.syncDelay}})
	}
	for _, delay := range delays {
		r.begin(delay)
	}
}

func (r *run) tool(variable, part string) string {
	path, err := exec.LookPath(os.Getenv(variable))
	if err != nil {
		r.t.Fatalf("this seed needs another program; run `scripts/setup %s`: %v", part, err)
	}
	return path
}

// fill writes keys with a few concurrent requests.
func (c *cluster) fill(client *clientv3.Client, prefix string, keys, size int) {
	const batch = 10
	for first := 0; first < keys; first += batch {
		c.request("the keys of "+prefix, func(ctx context.Context) error {
			failures := make([]error, min(batch, keys-first))
			var writing sync.WaitGroup
			for index := range failures {
				writing.Go(func() { _, failures[index] = client.Put(ctx, fmt.Sprint(prefix, first+index), string(newValue(size))) })
			}
			writing.Wait()
			return errors.Join(failures...)
		})
	}
}

// migrate moves an etcd into the cluster, and compares their keys. `make test-ecosystem` does that under faults.
func (r *run) migrate() {
	etcd := nodes.OnMachines(r.t, r.Dir)
	etcd.InitEtcd(r.tool("ETCD", "etcd"), 1)
	source := etcd.Nodes[0]
	r.check(source.Launch())
	ctx, cancel := context.WithCancel(r.t.Context())
	defer cancel()
	client := r.etcd(ctx, user{endpoints: []string{source.Address()}})
	for range 3 {
		r.fill(client, objectPrefix, objects/2, 2000)
	}
	before, _ := r.readAll(client)
	r.insist("migrate", "--from-etcd", source.Address(), "--cut-over", "--stop-etcd", fmt.Sprint("kill -9 ", source.Process.Pid))
	after, _ := r.readAll(r.etcd(ctx, r.user("admin")))
	if err := compareStates(after, before); err != nil {
		r.violate(falseSuccess, "after the migration, %v", err)
	}
	r.check(etcd.Erase())
}

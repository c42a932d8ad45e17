package robustness

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"raftkv/testbed/bed"
	"raftkv/testbed/nodes"
)

// The manual says that revisions are dated to about a second.
const datingError = 2 * time.Second

var (
	// The destination stays the same after a restore.
	backupDir        = bed.Client.Disk() + "/backup"
	restoredRevision = regexp.MustCompile(`from revision (\d+)`)
)

func (r *run) startBackup() {
	if !r.plan.backup {
		return
	}
	log, err := os.OpenFile(filepath.Join(r.Dir, "backup.log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	r.check(err)
	defer log.Close()
	backup := exec.Command(program("raftkv"), "backup", "--follow", "--to", backupDir)
	backup.Env = r.user("admin").environment()
	backup.Stdout, backup.Stderr = log, log
	r.check(backup.Start())
	r.backup = backup
}

func (r *run) stopBackup() {
	if backup := r.backup; backup != nil {
		r.backup = nil
		defer time.AfterFunc(patience, func() { _ = backup.Process.Kill() }).Stop()
		if err := errors.Join(backup.Process.Signal(syscall.SIGTERM), backup.Wait()); err != nil && r.t.Context().Err() == nil {
			r.violate(nodeExits, "the continuous backup has failed: %v", err)
		}
	}
}

// loseBackupFile makes the times before its remedy unrestorable, but the times that are reported later must work.
func loseBackupFile(r *run, _ scene) remedy {
	r.awaitBackup()
	r.awaitBackup()
	r.stopBackup()
	files, err := filepath.Glob(backupDir + "/*.changes")
	r.check(errors.Join(err, unless(len(files) > 1, "the backup has too few files: %v", files)))
	r.check(bed.Strike(bed.Fault{Machine: bed.Client, Delete: files[len(files)-2]}))
	return func() {
		r.backupIntactSince = time.Now()
		r.startBackup()
	}
}

// awaitBackup waits until the present is reported as backed up, and returns all times that were reported so.
func (r *run) awaitBackup() (times []time.Time) {
	now := time.Now()
	r.eventually("the continuous backup", func() bool {
		times = nil
		for _, o := range r.verdicts.between(r.backupIntactSince, time.Now()) {
			// Both times are rounded down, so an equal time may lie just before the full backup.
			if at := time.Unix(o.BackedUpThrough, 0); o.BackedUpThrough > o.LastBackup && at.After(r.backupIntactSince) {
				times = append(times, at)
			}
		}
		return !r.plan.backup || slices.ContainsFunc(times, now.Before)
	})
	slices.SortFunc(times, time.Time.Compare)
	return slices.Compact(times)
}

// checkRecovery restores the last of the reported times and a sample of the others. It returns those that were right.
func (r *run) checkRecovery(recorded *model, reported []time.Time) (restorable []time.Time) {
	if len(reported) == 0 {
		return nil
	}
	slices.Reverse(reported)
	rand.Shuffle(len(reported)-1, func(a, b int) { reported[a+1], reported[b+1] = reported[b+1], reported[a+1] })
	for _, at := range reported[:min(len(reported), r.limits.restores)] {
		revision, isExact := r.rehearse(recorded, backupAt(at)...)
		if !isExact {
			continue
		}
		if err := recorded.checkDate(revision, at); err != nil {
			r.violate(wrongTime, "the restore to %s has revision %d, but %v", at.UTC().Format(time.TimeOnly), revision, err)
			continue
		}
		restorable = append(restorable, at)
	}
	r.note("  restored %d of the %d times that were reported as backed up", len(restorable), len(reported))
	return restorable
}

// backupAt returns the arguments that restore a time of the running cluster.
func backupAt(at time.Time) []string {
	return []string{backupDir, "--at", at.Format(time.RFC3339)}
}

// checkDate checks that a revision was the latest at about this time.
func (m *model) checkDate(revision int64, at time.Time) error {
	for _, o := range m.operations {
		if !o.failed && o.revision > revision && at.Sub(o.returned) > slowed(datingError) {
			return fmt.Errorf("revision %d was known %v earlier", o.revision, at.Sub(o.returned))
		}
		if applied := m.appliedAt(o); applied != 0 && applied <= revision && o.called.Sub(at) > slowed(datingError) {
			return fmt.Errorf("revision %d was requested %v later", applied, o.called.Sub(at))
		}
	}
	return nil
}

// rehearse restores a backup as a separate cluster, and compares its keys with the recorded history.
func (r *run) rehearse(recorded *model, source ...string) (revision int64, isExact bool) {
	name := r.newName("rehearsal")
	rehearsal := nodes.OnMachines(r.t, filepath.Join(r.Dir, name))
	rehearsal.Program, rehearsal.Environment = r.Program, settings
	node := rehearsal.NewNode(name, spareMachine)
	rehearsal.Nodes = append(rehearsal.Nodes, node)
	defer func() { r.check(rehearsal.Erase()) }()
	printed, err := rehearsal.Install(rehearsal.Dir, append([]string{"restore"}, source...)...)
	if err != nil {
		r.violate(notRestorable, "%q: %s", source, oneLine(err.Error()))
		return 0, false
	}
	r.check(node.Start())
	return r.compareRestored(recorded, printed, user{dir: filepath.Dir(rehearsal.CA), endpoints: []string{node.Address()}})
}

// compareRestored takes the output of `raftkv restore`.
func (r *run) compareRestored(recorded *model, printed string, admin user) (revision int64, isExact bool) {
	found := restoredRevision.FindStringSubmatch(printed)
	r.check(unless(found != nil, "the restore names no revision: %s", printed))
	revision, err := strconv.ParseInt(found[1], 10, 64)
	r.check(err)
	ctx, cancel := context.WithCancel(r.t.Context())
	defer cancel()
	restored, _ := r.readAll(r.etcd(ctx, admin))
	if err := cmp.Or(unless(revision >= recorded.first-1, "it belongs to an earlier history"),
		compareStates(restored, recorded.list("", "\xff", revision))); err != nil {
		r.violate(wrongRestore, "revision %d was restored, but %v", revision, err)
		return revision, false
	}
	return revision, true
}

// compareStates allows for short leases that have expired since the copy was made.
func compareStates(copied, original []pair) error {
	for _, p := range original {
		// In format 8, a key requests a promotion. The leader deletes it, and so does the raise of the format.
		isKept := !strings.HasPrefix(p.key, ".raftkv/")
		if (p.lease == 0 || p.lease == secretLease) && isKept && !slices.Contains(copied, p) {
			return fmt.Errorf("%+v is missing", p)
		}
	}
	for _, p := range copied {
		if !slices.Contains(original, p) {
			return fmt.Errorf("%+v should not exist", p)
		}
	}
	return nil
}

// restoreCluster loses all machines, and continues the run on a restored cluster with the same CA.
func restoreCluster(r *run, s scene) (verification, error) {
	source := []string{filepath.Join(r.Dir, r.newName("snapshot"))}
	r.insist("snapshot", "save", source[0])
	recorded, times := r.endHistory()
	if len(times) > 0 {
		source = backupAt(times[s.variant%len(times)])
	}
	r.check(r.Erase())
	for _, m := range r.members {
		r.renew(m)
	}
	printed, err := r.Install(filepath.Join(r.Dir, r.newName("restored")),
		slices.Concat([]string{"restore", "--ca-dir", filepath.Join(r.Dir, "ca")}, source)...)
	if err != nil {
		r.giveUp(notRestorable, "%q: %s", source, oneLine(err.Error()))
	}
	r.startAll()
	r.compareRestored(recorded, printed, r.user("admin"))
	r.forgetSteps()
	r.beginHistory()
	if r.traffic.first <= recorded.last() {
		r.violate(wrongRestore, "revision %d is used again after the restore", r.traffic.first)
	}
	return nil, nil
}

package robustness

import (
	cryptorand "crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
)

// An action is a task of the operator.
type action struct {
	name    string
	perform func(*run, scene) (verification, error)
	// The action takes members away, so it is not combined with a fault.
	isExclusive   bool
	needsAuditing bool
}

// A verification checks that a command that has exited with 0 has done what it says. It runs after the
// fault has ended, and is repeated for a while if it fails.
type verification func() error

var actions = []action{
	{name: "change of a setting", perform: changeSetting},
	{name: "change of a quota", perform: changeQuota},
	{name: "leader transfer", perform: transferLeader},
	{name: "rollback to a revision", perform: rollBack("--rev")},
	{name: "rollback to a time", perform: rollBack("--at")},
	{name: "purge", perform: purge},
	{name: "snapshot", perform: saveSnapshot},
	{name: "receipt", perform: putWithReceipt, needsAuditing: true},
	{name: "new member", perform: addMember},
	{name: "replacement", perform: replaceMember, isExclusive: true},
	{name: "restore", perform: restoreCluster, isExclusive: true},
}

// prints returns a verification that a command prints this word through every member.
func (r *run) prints(word string, arguments ...string) verification {
	return func() error {
		for _, m := range r.members {
			printed, err := r.user("admin").at(m).cli(r.t.Context(), arguments...)
			if !slices.Contains(strings.Fields(printed), word) {
				return fmt.Errorf("%q at %v prints %q without %q (%v)", arguments, m, printed, word, err)
			}
		}
		return nil
	}
}

func changeSetting(r *run, s scene) (verification, error) {
	name, value := "leases_max", fmt.Sprint(10_000+s.variant)
	if s.variant%2 == 0 {
		name, value = "heartbeat_interval_ms", fmt.Sprint(50+s.variant/10, "ms")
	}
	_, err := r.cli("settings", "set", name, value)
	return r.prints(value, "settings", "get", name, "-o", "plain"), err
}

func changeQuota(r *run, s scene) (verification, error) {
	keys := fmt.Sprint(10_000 + s.variant)
	_, err := r.cli("quota", "set", "--prefix", dataPrefix, "--keys", keys)
	return r.prints(keys, "quota", "list", "-o", "plain"), err
}

// transferLeader accepts a later election, which has a later term than the transfer.
func transferLeader(r *run, s scene) (verification, error) {
	target := r.members[s.variant%len(r.members)].node
	before, _ := target.Status()
	_, err := r.cli("leader", "transfer", target.Name())
	after, failure := target.Status()
	hasLed := before.Leader == before.Node || after.Leader == after.Node || after.Leader == 0 && after.Term > before.Term || after.Term > before.Term+1
	return func() error { return unless(failure != nil || hasLed, "its target has the status %+v", after) }, err
}

// rollBack notes a revision or the time just before a mistake, as a script does, and then undoes the mistake.
func rollBack(option string) func(*run, scene) (verification, error) {
	return func(r *run, _ scene) (verification, error) {
		r.traffic.isHistoryNeeded.Store(true)
		r.afterwards(func() { r.traffic.isHistoryNeeded.Store(false) })
		prefix := r.newName("/undo/") + "/"
		point, err := r.cli("put", prefix+"changed", "good")
		if err != nil {
			return nil, err
		}
		if option == "--at" {
			time.Sleep(slowed(datingError))
			point = time.Now().Format(time.RFC3339Nano)
		}
		for _, command := range [][]string{{"put", prefix + "changed", "bad"}, {"put", prefix + "added", "bad"},
			{"rollback", "--prefix", prefix, option, point, "--yes"}} {
			if _, err := r.cli(command...); err != nil {
				return nil, err
			}
		}
		return func() error {
			if keys := oneLine(r.insist("scan", "--prefix", prefix, "-o", "plain")); keys != prefix+"changed good" {
				r.violate(falseSuccess, "the rollback with %s has exited with 0, but has left %q", option, keys)
			}
			return nil
		}, nil
	}
}

// purge searches the files at once, because an ordinary compaction could remove the value later.
func purge(r *run, _ scene) (verification, error) {
	key := r.newName("/purged/")
	secret := cryptorand.Text()
	if _, err := r.cli("put", key, secret); err != nil {
		return nil, err
	}
	printed, err := r.cli("put", key, "harmless")
	if err != nil {
		return nil, err
	}
	revision, err := strconv.ParseInt(printed, 10, 64)
	r.check(err)
	isRecorded := func() error { return unless(r.traffic.last() >= revision, "no watch has seen revision %d", revision) }
	if err := retry(requestTimeout, isRecorded); err != nil {
		return nil, err
	}
	if _, err := r.cli("compact", printed, "--purge"); err != nil {
		return nil, err
	}
	for _, m := range r.members {
		// grep fails if it finds nothing, or if a file disappears meanwhile.
		if files, _ := output(exec.Command("grep", "-rlF", "--exclude=RESERVE", secret, m.node.Dir)); files != "" {
			r.violate(falseSuccess, "the purge has exited with 0, but the value is still in %s", oneLine(files))
		}
	}
	return nil, nil
}

func saveSnapshot(r *run, _ scene) (verification, error) {
	path := filepath.Join(r.Dir, r.newName("snapshot"))
	acknowledged := r.traffic.last()
	_, err := r.cli("snapshot", "save", path)
	return func() error {
		if revision, isExact := r.rehearse(r.replay(r.traffic.history), path); isExact && revision < acknowledged {
			r.violate(falseSuccess, "the snapshot has revision %d, but %d was known before", revision, acknowledged)
		}
		return os.Remove(path)
	}, err
}

func putWithReceipt(r *run, _ scene) (verification, error) {
	name := r.newName("receipt")
	keys, err := r.cli("receipt", "keys")
	if err != nil {
		return nil, err
	}
	path := filepath.Join(r.Dir, name)
	r.check(os.WriteFile(path+".keys", []byte(keys+"\n"), 0o600))
	_, err = r.cli("put", "/audited", name, "--receipt", path)
	return func() error {
		_, err := r.cli("receipt", "verify", path, "--trust", path+".keys", "--value", name)
		return err
	}, err
}

package robustness

import (
	"errors"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"raftkv/testbed/bed"
)

// A fault says what the test breaks, and what raftkv may do about it.
type fault struct {
	name  string
	scope scope
	// inject returns when the fault has had an effect.
	inject injector
	// The verdict need not name the fault, because it is harmless or cannot be noticed yet.
	isSilent bool
	// The manual says that the node exits, or that the cluster rejects writes.
	mayExit, stopsWrites bool
	needsBackup          bool
	// A RocksDB compaction may end the fault, because it can still read the files that are open.
	mayHeal bool
	// Writes use the leader's whole link, so a member that is behind receives entries no faster than they are written.
	fillsLink bool
	// A leader measures the fault for seconds before it hands over, and its first transfer can time out.
	delaysHandover bool
}

type (
	injector func(*run, scene) remedy
	// A remedy ends a fault, and does what the manual asks of the operator.
	remedy func()
)

type scope int

const (
	// The victim need not serve its clients.
	ofMember scope = iota
	// The victim still has a way to its peers, so it must serve its clients.
	ofPath
	// The same holds for both ends of one link. This scope and the following ones have a single victim.
	ofLink
	// No majority is healthy.
	ofMajority
	// All members are healthy.
	ofNobody
)

const (
	tables    = "state/db-*/*.sst"
	tablePath = `\.sst$`
	ioError   = int32(syscall.EIO)
)

var faults = []fault{
	{name: "crash", inject: crash},
	{name: "shutdown", inject: shutDown},
	{name: "pause", inject: onMachine(bed.Fault{Pause: true})},
	{name: "lost disk", inject: loseDisk},
	{name: "reinstallation", inject: reinstall},
	{name: "wrong clock", inject: shiftClock, scope: ofPath, isSilent: true},
	{name: "crash of all", inject: crashAll, scope: ofMajority},

	{name: "partition", inject: onLinks(bed.Link{Loss: 1, BothWays: true})},
	{name: "one-way partition", inject: onLinks(bed.Link{Loss: 1})},
	{name: "partition of all", inject: onMachine(bed.Fault{Link: &bed.Link{Loss: 1}}), scope: ofMajority},
	{name: "packet loss", inject: onLinks(bed.Link{Loss: 0.25})},
	{name: "narrow link", inject: onLinks(bed.Link{Protocol: "udp", BitsPerSecond: 1_000_000, BothWays: true}), delaysHandover: true},
	{name: "long link", inject: onLinks(bed.Link{Delay: 50 * time.Millisecond, BothWays: true}), scope: ofPath, isSilent: true},
	{name: "reordering", inject: onLinks(bed.Link{Reorder: 0.05, BothWays: true}), scope: ofPath, isSilent: true},
	{name: "dead flow", inject: onLinks(bed.Link{DeadFlows: true, BothWays: true}), scope: ofPath, isSilent: true},
	{name: "blocked UDP", inject: onLinks(bed.Link{Protocol: "udp", Loss: 1, BothWays: true}), scope: ofPath},
	{name: "broken link", inject: breakLink, scope: ofLink},

	{name: "slow syncs", inject: onDisk(bed.Disk{Call: bed.Sync, Delay: 400 * time.Millisecond})},
	{name: "hanging syncs", inject: onDisk(bed.Disk{Call: bed.Sync, Hang: true})},
	{name: "hanging flush", inject: onDisk(bed.Disk{Call: bed.Sync, Path: tablePath, Hang: true})},
	{name: "failing syncs", inject: thenRestart(onDisk(bed.Disk{Call: bed.Sync, Errno: ioError})), mayExit: true},
	{name: "slow reads", inject: onDisk(bed.Disk{Call: bed.Read, Path: tablePath, Delay: 10 * time.Millisecond}), isSilent: true},
	{name: "hanging reads", inject: onDisk(bed.Disk{Call: bed.Read, Path: tablePath, Hang: true})},
	{name: "failing reads", inject: thenRestart(onDisk(bed.Disk{Call: bed.Read, Path: tablePath, Errno: ioError})), mayExit: true},
	{name: "full volume", inject: thenRestart(onMachine(bed.Fault{Fill: &bed.Fill{}})), mayExit: true, stopsWrites: true},
	{name: "damaged table", inject: onFiles(bed.Fault{Damage: tables}), mayExit: true, isSilent: true},
	{name: "damaged log", inject: onFiles(bed.Fault{Damage: "wal/*.wal"}), mayExit: true, isSilent: true},
	{name: "deleted tables", inject: onFiles(bed.Fault{Delete: tables}), mayExit: true, mayHeal: true},
	{name: "lost backup file", inject: loseBackupFile, scope: ofNobody, isSilent: true, needsBackup: true},

	{name: "fleet of writers", inject: startFleet, scope: ofNobody, isSilent: true, fillsLink: true},
	{name: "watches behind", inject: resumeWatches, scope: ofNobody, isSilent: true},
	{name: "stalled watchers", inject: stallWatchers, scope: ofNobody, isSilent: true},
}

// begin starts a fault of the test bed, which lasts until its remedy is called or the test ends.
func (r *run) begin(fault bed.Fault) (*bed.Injection, remedy) {
	injection, err := bed.Inject(fault)
	r.check(err)
	end := sync.OnceFunc(func() {
		if err := injection.End(); err != nil {
			r.t.Error(err)
		}
	})
	r.t.Cleanup(end)
	return injection, end
}

// inject is like begin, but waits for the first effect.
func (r *run) inject(fault bed.Fault) remedy {
	injection, end := r.begin(fault)
	r.check(retry(patience, func() error {
		effect, err := injection.Effect()
		return errors.Join(err, unless(effect > 0, bed.NoEffect))
	}))
	return end
}

func onMachine(fault bed.Fault) injector {
	return func(r *run, s scene) remedy {
		fault.Machine = s.victim.machine
		return r.inject(fault)
	}
}

func onDisk(disk bed.Disk) injector { return onMachine(bed.Fault{Disk: &disk}) }

// onLinks affects the packets to or from the victim's peers. Its clients can still reach it.
func onLinks(link bed.Link) injector {
	return func(r *run, s scene) remedy {
		link.From, link.To = nil, []bed.Machine{s.victim.machine}
		if s.variant%2 == 0 {
			link.From, link.To = link.To, link.From
		}
		return r.inject(bed.Fault{Link: &link})
	}
}

func breakLink(r *run, s scene) remedy {
	return r.inject(bed.Fault{Link: &bed.Link{
		From: []bed.Machine{s.victim.machine}, To: []bed.Machine{s.other.machine}, BothWays: s.variant%2 == 0, Loss: 1}})
}

// thenRestart is for errors that the verdict remembers until the node restarts.
func thenRestart(inject injector) injector {
	return func(r *run, s scene) remedy {
		end := inject(r, s)
		return func() {
			end()
			crash(r, s)()
		}
	}
}

// onFiles takes patterns in the data directory. Unless the node has repaired itself, its disk is replaced
// afterwards, because hidden damage would add up to that of a majority.
func onFiles(relative bed.Fault) injector {
	return func(r *run, s scene) remedy {
		fault := bed.Fault{Machine: s.victim.machine}
		if relative.Damage != "" {
			fault.Damage = s.victim.data(relative.Damage)
		} else {
			fault.Delete = s.victim.data(relative.Delete)
		}
		r.check(bed.Strike(fault))
		return func() {
			if !s.victim.hasStartedRepair() {
				loseDisk(r, s)()
			}
		}
	}
}

func (m *member) hasStartedRepair() bool {
	setAside, _ := filepath.Glob(m.data("damaged-*"))
	return len(setAside) > 0
}

func crash(r *run, s scene) remedy {
	r.crash(s.victim)
	return func() { r.start(s.victim) }
}

func shutDown(r *run, s scene) remedy {
	r.stop(s.victim)
	return func() { r.start(s.victim) }
}

func loseDisk(r *run, s scene) remedy {
	start := crash(r, s)
	r.check(bed.Strike(bed.Fault{Machine: s.victim.machine, Delete: s.victim.data("*")}))
	return start
}

// reinstall copies the original files again, which tell an initial member that it has never run.
func reinstall(r *run, s scene) remedy {
	start := loseDisk(r, s)
	if s.victim.isInitial {
		r.check(os.WriteFile(s.victim.data("FIRST_START"), nil, 0o600))
	}
	return start
}

// crashAll starts the victim long before the others.
func crashAll(r *run, s scene) remedy {
	for _, m := range r.members {
		r.crash(m)
	}
	r.start(s.victim)
	return r.startAll
}

// shiftClock makes the victim the leader, because the leader's clock dates the revisions.
func shiftClock(r *run, s scene) remedy {
	restart := func() {
		s.victim.isSick.Store(true)
		shutDown(r, s)()
		r.waitHealthy()
		s.victim.isSick.Store(false)
	}
	offset := []time.Duration{6 * time.Minute, -2 * time.Minute}[s.variant%2]
	_, end := r.begin(bed.Fault{Machine: s.victim.machine, Clock: offset})
	restart()
	r.insist("leader", "transfer", s.victim.node.Name())
	return func() {
		end()
		restart()
	}
}

package world

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"raftkv/testbed/bed"
)

// A hanging call notices within this time that its fault has ended.
const hangInterval = 20 * time.Millisecond

type diskFault struct {
	bed.Disk
	path, thread *regexp.Regexp
	effect       atomic.Int64
}

// heldCall is a system call that waits for its response.
type heldCall struct {
	id    uint64
	errno int32
	hangs *diskFault
}

func (m *machine) startDiskFault(disk bed.Disk) (active, error) {
	if disk.Delay <= 0 && !disk.Hang && disk.Errno == 0 {
		return active{}, errors.New("a disk fault needs delay_ns, hang or errno")
	}
	path, pathError := regexp.Compile(disk.Path)
	thread, threadError := regexp.Compile(disk.Thread)
	if err := errors.Join(pathError, threadError); err != nil {
		return active{}, err
	}
	fault := &diskFault{Disk: disk, path: path, thread: thread}
	remove := m.diskFaults.add(fault)
	return active{effect: fault.effect.Load, end: func() error { remove(); return nil }}, nil
}

// serveCalls responds to the calls of a program until it has exited. The delays of concurrent calls overlap.
func (m *machine) serveCalls(listener int) {
	defer unix.Close(listener)
	bePunctual()
	var held schedule[heldCall]
	for {
		events := held.wait(listener)
		if events&unix.POLLHUP != 0 {
			return
		}
		if events&unix.POLLIN != 0 {
			if call, isWaiting := receive(listener); isWaiting {
				held.add(m.fate(call))
			}
		}
		held.release(func(call heldCall) {
			if slices.Contains(m.diskFaults.all(), call.hangs) {
				held.add(time.Now().Add(hangInterval), call)
			} else {
				respond(listener, call.id, call.errno)
			}
		})
	}
}

func (m *machine) fate(call notification) (time.Time, heldCall) {
	due := time.Now()
	held := heldCall{id: call.id}
	for _, fault := range m.diskFaults.all() {
		if fault.matches(call) {
			fault.effect.Add(1)
			due = due.Add(fault.Delay)
			held.errno = cmp.Or(held.errno, fault.Errno)
			if fault.Hang {
				held.hangs = fault
			}
		}
	}
	return due, held
}

func (d *diskFault) matches(call notification) bool {
	if !slices.Contains(systemCalls[d.Call], call.number) || d.Times > 0 && d.effect.Load() >= d.Times {
		return false
	}
	if d.Path != "" {
		path, err := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", call.thread, int32(call.arguments[0])))
		if err != nil || !d.path.MatchString(path) {
			return false
		}
	}
	if d.Thread != "" {
		name, err := os.ReadFile(fmt.Sprintf("/proc/%d/comm", call.thread))
		return err == nil && d.thread.MatchString(strings.TrimSpace(string(name)))
	}
	return true
}

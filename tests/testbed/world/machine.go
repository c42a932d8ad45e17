package world

import (
	"fmt"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"raftkv/testbed/bed"
)

const (
	signalDeadline = 30 * time.Second
	pollInterval   = 2 * time.Millisecond
)

type machine struct {
	bed.Machine
	processes  set[os.Process]
	diskFaults set[diskFault]
	startHooks set[startHook]
}

// A startHook prepares a process before it becomes its program, and returns environment variables for it.
type startHook func(process *os.Process) ([]string, error)

func (m *machine) crash() (active, error) {
	count, err := m.signal(unix.SIGKILL, exited)
	return over(count), err
}

func (m *machine) pause() (active, error) {
	count, err := m.signal(unix.SIGSTOP, "T"+exited)
	resume := func() error {
		_, err := m.signal(unix.SIGCONT, "RSD"+exited)
		return err
	}
	return active{effect: over(count).effect, end: resume}, err
}

// signal sends a signal to the running programs, and waits until they are in one of these states.
func (m *machine) signal(signal unix.Signal, states string) (count int, err error) {
	for _, process := range m.processes.all() {
		if isIn(process, exited) || process.Signal(signal) != nil {
			continue
		}
		for deadline := time.Now().Add(signalDeadline); !isIn(process, states); time.Sleep(pollInterval) {
			if time.Now().After(deadline) {
				return count, fmt.Errorf("process %d has not reacted to %s", process.Pid, unix.SignalName(signal))
			}
		}
		count++
	}
	return count, nil
}

// exited has the states of a process that has exited, as proc_pid_stat(5) writes them.
const exited = "ZX"

func isIn(process *os.Process, states string) bool {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", process.Pid))
	if err != nil {
		return strings.Contains(states, "X")
	}
	return strings.IndexByte(states, stat[strings.LastIndexByte(string(stat), ')')+2]) >= 0
}

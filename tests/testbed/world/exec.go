package world

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"

	"golang.org/x/sys/unix"

	"raftkv/testbed/bed"
)

// `testbed exec` sends an arrival, receives a welcome, and then sends the listener for its system calls.

const execSocket = bed.Dir + "/exec"

type arrival struct {
	Machine bed.Machine
	Process int
}

type welcome struct {
	Calls       []bed.Call
	Environment []string
	Error       string
}

// Exec replaces this process with a program on a machine, so its parent can signal it and wait for it.
func Exec(m bed.Machine, command []string) error {
	program, err := exec.LookPath(command[0])
	if err != nil {
		return err
	}
	connection, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: execSocket})
	if err != nil {
		return fmt.Errorf("`testbed exec` works only under `testbed run`: %w", err)
	}
	if err := json.NewEncoder(connection).Encode(arrival{m, os.Getpid()}); err != nil {
		return err
	}
	var reply welcome
	if err := json.NewDecoder(connection).Decode(&reply); err != nil {
		return err
	}
	if reply.Error != "" {
		return errors.New(reply.Error)
	}
	// The namespace and the filter belong to this thread, which is the only one that survives exec.
	if err := m.Enter(); err != nil {
		return err
	}
	listener, err := intercept(reply.Calls)
	if err != nil {
		return err
	}
	if _, _, err := connection.WriteMsgUnix([]byte{0}, unix.UnixRights(listener), nil); err != nil {
		return err
	}
	return unix.Exec(program, command, append(os.Environ(), reply.Environment...))
}

// serveExec returns when the program has exited. If the connection fails, the program has not started.
func (w *world) serveExec(connection *net.UnixConn) {
	var arrived arrival
	if json.NewDecoder(connection).Decode(&arrived) != nil {
		return
	}
	m, machineError := w.machine(arrived.Machine)
	process, processError := os.FindProcess(arrived.Process)
	err := errors.Join(machineError, processError)
	var environment []string
	if err == nil {
		defer m.processes.add(process)()
		for _, hook := range m.startHooks.all() {
			variables, hookError := (*hook)(process)
			environment = append(environment, variables...)
			err = errors.Join(err, hookError)
		}
	}
	if json.NewEncoder(connection).Encode(welcome{w.Calls, environment, describe(err)}) != nil || err != nil {
		return
	}
	control := make([]byte, unix.CmsgSpace(4))
	_, length, _, _, err := connection.ReadMsgUnix(make([]byte, 1), control)
	if err != nil {
		return
	}
	if messages, _ := unix.ParseSocketControlMessage(control[:length]); len(messages) == 1 {
		if listeners, _ := unix.ParseUnixRights(&messages[0]); len(listeners) == 1 {
			m.serveCalls(listeners[0])
		}
	}
}

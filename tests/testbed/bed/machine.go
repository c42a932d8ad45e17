// Package bed is the client of the test bed, for programs that run under `testbed run`.
package bed

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"runtime"
	"strconv"

	"golang.org/x/sys/unix"
)

const (
	// Dir has the test bed's files. Only the processes of one `testbed run` can see it.
	Dir = "/run/testbed"
	// Socket accepts the messages in protocol.go.
	Socket = Dir + "/control"
	// Program is a link to the test bed's program.
	Program = Dir + "/testbed"
)

// Machine is the number of a machine, starting at 1.
type Machine int

// Client is the machine on which the command of `testbed run` runs.
const Client Machine = 254

// Address is the machine's IP address.
func (m Machine) Address() string { return fmt.Sprintf("10.0.0.%d", m) }

// Disk is the directory on which the machine's volume is mounted. All machines can see it.
func (m Machine) Disk() string { return fmt.Sprintf("%s/disk%d", Dir, m) }

// Namespace is the path of the machine's network namespace.
func (m Machine) Namespace() string { return fmt.Sprintf("/run/netns/m%d", m) }

// Command prepares a program to run on the machine. It becomes a direct child of the caller.
func (m Machine) Command(program string, arguments ...string) *exec.Cmd {
	return exec.Command(Program, append([]string{"exec", strconv.Itoa(int(m)), program}, arguments...)...)
}

// Enter moves the calling goroutine into the machine's network. Its thread ends with the goroutine.
func (m Machine) Enter() error {
	runtime.LockOSThread()
	namespace, err := os.Open(m.Namespace())
	if err != nil {
		return err
	}
	defer namespace.Close()
	return unix.Setns(int(namespace.Fd()), unix.CLONE_NEWNET)
}

// Do calls a function in the machine's network. The sockets that it opens stay there.
func (m Machine) Do(open func() error) error {
	done := make(chan error)
	go func() {
		if err := m.Enter(); err != nil {
			done <- err
			return
		}
		done <- open()
	}()
	return <-done
}

// Dial connects from the machine to an IP address, which may be that of its loopback interface.
func (m Machine) Dial(ctx context.Context, network, address string) (connection net.Conn, err error) {
	err = m.Do(func() (err error) {
		connection, err = new(net.Dialer).DialContext(ctx, network, address)
		return err
	})
	return connection, err
}

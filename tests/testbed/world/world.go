// Package world creates the machines of the test bed, and causes their faults.
package world

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"

	"raftkv/testbed/bed"
)

// isolatedVariable has the unique name of the run, in the process that has namespaces of its own.
const isolatedVariable = "TESTBED_ISOLATED"

// Options are the options of `testbed run`.
type Options struct {
	Machines int
	DiskMiB  int
	Calls    []bed.Call
}

type world struct {
	Options
	name     string
	wire     *wire
	machines map[bed.Machine]*machine
}

// Run creates the machines and runs a command. All processes, mounts and devices end with that command.
func Run(options Options, command []string) error {
	if options.Machines < 0 || options.Machines > machinesMax || options.DiskMiB < 1 {
		return fmt.Errorf("there can be up to %d machines, and their disks need at least 1 MiB", machinesMax)
	}
	for _, call := range options.Calls {
		if systemCalls[call] == nil {
			return fmt.Errorf("there is no call %q; choose sync, read or open", call)
		}
	}
	program, err := os.Executable()
	if err != nil {
		return err
	}
	// Ctrl-C also reaches the command, which needs its machines until it has cleaned up.
	signal.Notify(make(chan os.Signal, 1), os.Interrupt)
	name := os.Getenv(isolatedVariable)
	if name == "" {
		return isolate(program)
	}
	if err := errors.Join(os.Unsetenv(isolatedVariable), create(options, name, program)); err != nil {
		return err
	}
	return bed.Client.Do(attached(command...).Run)
}

// isolate runs this program again in new namespaces. Their first process is a shell, which reaps orphans.
func isolate(program string) error {
	// The kernel sends Pdeathsig when the parent's thread ends.
	runtime.LockOSThread()
	again := attached(append([]string{"sh", "-c", `trap : INT; "$@"; exit`, "sh", program}, os.Args[1:]...)...)
	name := "testbed-" + rand.Text()
	again.Env = append(os.Environ(), isolatedVariable+"="+name)
	again.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:   unix.CLONE_NEWNET | unix.CLONE_NEWPID,
		Unshareflags: unix.CLONE_NEWNS,
		Pdeathsig:    unix.SIGKILL,
	}
	if err := again.Start(); err != nil {
		return fmt.Errorf("cannot create namespaces; run this as root, and in a container use --privileged: %w", err)
	}
	// This process must outlive the others to remove their cgroups.
	terminated, stop := signal.NotifyContext(context.Background(), unix.SIGTERM)
	defer stop()
	context.AfterFunc(terminated, func() { _ = again.Process.Kill() })
	outcome := again.Wait()
	return cmp.Or(removeCgroups(name), outcome)
}

func attached(command ...string) *exec.Cmd {
	child := exec.Command(command[0], command[1:]...)
	child.Stdin, child.Stdout, child.Stderr = os.Stdin, os.Stdout, os.Stderr
	return child
}

func create(options Options, name, program string) error {
	// In /dev/shm, libfaketime names its files after process IDs, which repeat in every run.
	for path, kind := range map[string]string{"/proc": "proc", "/run": "tmpfs", "/dev/shm": "tmpfs"} {
		if err := unix.Mount(kind, path, kind, 0, ""); err != nil {
			return fmt.Errorf("cannot mount %s: %w", path, err)
		}
	}
	if err := errors.Join(os.Mkdir(bed.Dir, 0o755), os.Symlink(program, bed.Program)); err != nil {
		return err
	}
	wire, err := newWire()
	if err != nil {
		return err
	}
	w := &world{options, name, wire, map[bed.Machine]*machine{bed.Client: {Machine: bed.Client}}}
	for number := bed.Machine(1); int(number) <= options.Machines; number++ {
		w.machines[number] = &machine{Machine: number}
	}
	for number, m := range w.machines {
		if err := errors.Join(connect(number), m.mountDisk(options.DiskMiB)); err != nil {
			return err
		}
	}
	// A thread that returns from a system call must not wait for another thread's turn to end.
	runtime.GOMAXPROCS(runtime.NumCPU() + len(w.machines))
	go wire.carry()
	return errors.Join(listen(bed.Socket, w.serveFault), listen(execSocket, w.serveExec))
}

func listen(path string, serve func(*net.UnixConn)) error {
	listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: path})
	if err != nil {
		return err
	}
	go func() {
		for {
			connection, err := listener.AcceptUnix()
			if err != nil {
				panic(err)
			}
			go func() {
				defer connection.Close()
				serve(connection)
			}()
		}
	}()
	return nil
}

func (w *world) machine(number bed.Machine) (*machine, error) {
	if found := w.machines[number]; found != nil {
		return found, nil
	}
	return nil, fmt.Errorf("there is no machine %d, because `testbed run -machines` is %d", number, w.Machines)
}

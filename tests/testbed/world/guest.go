package world

import (
	_ "embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"raftkv/testbed/bed"
)

var (
	//go:embed guest/install
	installScript string
	//go:embed guest/init
	initScript string
)

// Guest is a Linux system in QEMU. It takes over the address of its machine for the rest of the run.
type Guest struct {
	Machine             bed.Machine
	Dir, MountOptions   string
	MemoryMiB, LimitMiB uint
}

// Exec replaces this process with a guest that runs one command, so killing the process cuts the power.
// The console is on standard error, and ends with the command's exit code.
func (g Guest) Exec(command []string) error {
	testbed, err := os.Readlink(bed.Program)
	if err != nil {
		return fmt.Errorf("`testbed guest` works only under `testbed run`: %w", err)
	}
	parts := filepath.Join(testbed, "../../guest")
	if _, err := os.Stat(parts + "/vmlinuz"); err != nil {
		return fmt.Errorf("%w; run `scripts/setup guest`", err)
	}
	if err := g.Machine.Enter(); err != nil {
		return fmt.Errorf("cannot enter machine %d; check `testbed run -machines`: %w", g.Machine, err)
	}
	if err := g.install(parts, command); err != nil {
		return fmt.Errorf("cannot install the guest: %w", err)
	}
	disk, err := serveDisk(g.Machine.Disk() + "/image")
	if err := errors.Join(err, unix.Dup2(unix.Stderr, unix.Stdout)); err != nil {
		return err
	}
	return Exec(g.Machine, []string{"qemu-system-x86_64", "-nodefaults", "-display", "none", "-serial", "stdio",
		"-no-reboot", "-cpu", "max", "-m", fmt.Sprint(g.MemoryMiB),
		"-kernel", parts + "/vmlinuz", "-initrd", g.Machine.Disk() + "/initramfs",
		// The self-tests of the kernel are slow, and that of the timer fails on a busy host.
		"-append", "console=ttyS0 quiet panic=-1 cryptomgr.notests no_timer_check",
		"-drive", fmt.Sprintf("if=virtio,driver=nbd,server.type=fd,server.str=%d", disk),
		"-nic", "tap,model=virtio-net-pci,ifname=guest,script=no,downscript=no"})
}

func (g Guest) install(parts string, command []string) error {
	program, programError := exec.LookPath(command[0])
	dir, dirError := filepath.Abs(g.Dir)
	if err := errors.Join(programError, dirError); err != nil {
		return err
	}
	limit := "max"
	if g.LimitMiB > 0 {
		limit = fmt.Sprintf("%dM", g.LimitMiB)
	}
	// The kernel's command line is short, and cannot carry every character.
	settings := "set --"
	for _, word := range append([]string{g.Machine.Address(), routerAddress, dir, g.MountOptions, limit,
		"/opt/" + filepath.Base(program)}, command[1:]...) {
		settings += " '" + strings.ReplaceAll(word, "'", `'\''`) + "'"
	}
	return attached("bash", "-c", installScript, "install", g.Machine.Disk(), parts, program, dir, initScript, settings).Run()
}

// serveDisk returns a socket for QEMU. Killing QEMU alone would lose only the guest's page cache, so nbdkit
// keeps each write until the guest flushes it, as the volatile cache of a real disk does.
func serveDisk(image string) (socket int, err error) {
	sockets, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	server := attached("nbdkit", "--single", "--filter=cache", "file", image, "cache=writeback")
	connection := os.NewFile(uintptr(sockets[0]), "nbd")
	server.Stdin, server.Stdout = connection, connection
	// The calling thread is locked, and becomes the main thread of QEMU.
	server.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: unix.SIGKILL}
	if err := server.Start(); err != nil {
		return 0, err
	}
	// A duplicate stays open across exec.
	return unix.Dup(sockets[1])
}

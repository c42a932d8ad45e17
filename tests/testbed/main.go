// The test bed runs programs on separate machines with imperfect links and disks.
// docs/decisions/0039-test-bed.md explains its design.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"

	"raftkv/testbed/bed"
	"raftkv/testbed/world"
)

const usage = `usage: testbed run [OPTION…] COMMAND…   creates the machines, and runs COMMAND on the client's machine
       testbed exec MACHINE COMMAND…    within "run", becomes COMMAND on the machine with that number
       testbed guest MACHINE -dir DIRECTORY [OPTION…] COMMAND…
                                        like "exec", but boots a kernel for COMMAND in QEMU`

func main() {
	err := dispatch(os.Args[1:])
	if exit, isExit := err.(*exec.ExitError); isExit && exit.Exited() {
		os.Exit(exit.ExitCode())
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "testbed:", err)
		os.Exit(2)
	}
}

func dispatch(arguments []string) error {
	switch {
	case len(arguments) > 1 && arguments[0] == "run":
		return run(arguments[1:])
	case len(arguments) > 2 && (arguments[0] == "exec" || arguments[0] == "guest"):
		number, err := strconv.Atoi(arguments[1])
		if err != nil {
			return fmt.Errorf("%q is not the number of a machine\n%s", arguments[1], usage)
		}
		if arguments[0] == "guest" {
			return guest(bed.Machine(number), arguments[2:])
		}
		return world.Exec(bed.Machine(number), arguments[2:])
	}
	return errors.New(usage)
}

func guest(m bed.Machine, arguments []string) error {
	guest := world.Guest{Machine: m}
	flags := flag.NewFlagSet("testbed guest", flag.ExitOnError)
	flags.StringVar(&guest.Dir, "dir", "", "the directory that the first boot copies to the guest's disk, where it has the same path")
	flags.StringVar(&guest.MountOptions, "mount-options", "defaults", "the options of ext4 on that disk")
	flags.UintVar(&guest.MemoryMiB, "memory-mib", 1024, "the memory of the guest")
	flags.UintVar(&guest.LimitMiB, "limit-mib", 0, "the memory limit of COMMAND under cgroup v2; TCP port 7000 reports the cgroup's counters")
	if err := flags.Parse(arguments); err != nil || flags.NArg() == 0 || guest.Dir == "" {
		return errors.New(usage)
	}
	return guest.Exec(flags.Args())
}

func run(arguments []string) error {
	var options world.Options
	flags := flag.NewFlagSet("testbed run", flag.ExitOnError)
	flags.IntVar(&options.Machines, "machines", 3, "the number of machines besides the client's")
	flags.IntVar(&options.DiskMiB, "disk-mib", 2048, "the size of each disk, which is kept in memory")
	calls := flags.String("calls", "sync,read", "the calls that disk faults can affect, out of sync, read and open")
	if err := flags.Parse(arguments); err != nil || flags.NArg() == 0 {
		return errors.New(usage)
	}
	for _, call := range strings.FieldsFunc(*calls, func(c rune) bool { return c == ',' }) {
		options.Calls = append(options.Calls, bed.Call(call))
	}
	return world.Run(options, flags.Args())
}

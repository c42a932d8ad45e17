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
       testbed exec MACHINE COMMAND…    within "run", becomes COMMAND on the machine with that number`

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
	case len(arguments) > 2 && arguments[0] == "exec":
		number, err := strconv.Atoi(arguments[1])
		if err != nil {
			return fmt.Errorf("%q is not the number of a machine\n%s", arguments[1], usage)
		}
		return world.Exec(bed.Machine(number), arguments[2:])
	}
	return errors.New(usage)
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

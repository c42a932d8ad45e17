package world

import (
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

const cgroupRoot = "/sys/fs/cgroup"

// memoryController has the directory for new cgroups, and the names of their files in this version.
type memoryController struct{ parent, limit, swap, events string }

func findMemoryController() (memoryController, error) {
	if enabled, _ := os.ReadFile(cgroupRoot + "/cgroup.subtree_control"); strings.Contains(string(enabled), "memory") {
		// In version 2, only the root can have both processes and limited children.
		return memoryController{cgroupRoot, "memory.max", "memory.swap.max", "memory.events"}, nil
	}
	own, err := findInFile("/proc/self/cgroup", `\d+:memory:(.*)`)
	if err != nil {
		return memoryController{}, fmt.Errorf("a memory limit needs the memory controller; enable it in %s/cgroup.subtree_control", cgroupRoot)
	}
	return memoryController{cgroupRoot + "/memory" + own, "memory.limit_in_bytes", "memory.swappiness", "memory.oom_control"}, nil
}

// limitMemory creates one cgroup for the machine's next programs. Its name begins with that of the run.
func (m *machine) limitMemory(run string, mib int64) (active, error) {
	if mib < 1 || mib > 1<<30 {
		return active{}, fmt.Errorf("memory_mib is %d, but must be between 1 and %d", mib, 1<<30)
	}
	controller, err := findMemoryController()
	if err != nil {
		return active{}, err
	}
	group := filepath.Join(controller.parent, run+"-"+rand.Text())
	if err := os.Mkdir(group, 0o755); err != nil {
		return active{}, fmt.Errorf("cannot create a cgroup; in a container, use --privileged: %w", err)
	}
	write := func(name string, value int64) error {
		return os.WriteFile(filepath.Join(group, name), strconv.AppendInt(nil, value, 10), 0)
	}
	if err := write(controller.limit, mib<<20); err != nil {
		return active{}, err
	}
	// A kernel without swap lacks this file.
	_ = write(controller.swap, 0)
	var limited atomic.Int64
	remove := m.startHooks.add(new(startHook(func(process *os.Process) ([]string, error) {
		limited.Add(1)
		return nil, write("cgroup.procs", int64(process.Pid))
	})))
	kills := func() (int64, error) {
		count, err := findInFile(filepath.Join(group, controller.events), `oom_kill (\d+)`)
		if err != nil {
			return 0, err
		}
		return strconv.ParseInt(count, 10, 64)
	}
	end := func() error {
		remove()
		// A cgroup that still has programs stays until the run ends.
		if err := unix.Rmdir(group); err != unix.EBUSY {
			return err
		}
		return nil
	}
	return active{effect: limited.Load, end: end, kills: kills}, nil
}

// removeCgroups cleans up after a run whose processes have all exited.
func removeCgroups(run string) error {
	controller, err := findMemoryController()
	if err != nil {
		return nil
	}
	groups, err := os.ReadDir(controller.parent)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	for _, group := range groups {
		if strings.HasPrefix(group.Name(), run+"-") {
			err = errors.Join(err, os.Remove(filepath.Join(controller.parent, group.Name())))
		}
	}
	return err
}

// findInFile returns the first submatch of a regular expression for a whole line.
func findInFile(path, line string) (string, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	if match := regexp.MustCompile("(?m)^" + line + "$").FindSubmatch(text); match != nil {
		return string(match[1]), nil
	}
	return "", fmt.Errorf("%s has no line %q", path, line)
}

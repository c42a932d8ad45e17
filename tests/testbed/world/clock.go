package world

import (
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"raftkv/testbed/bed"
)

// shiftClock counts the programs that have really loaded libfaketime, which a static program does not.
// Each program gets its own link to the library, whose access time tells that even after the program's exit.
func (m *machine) shiftClock(offset time.Duration) (active, error) {
	library, err := findFaketime()
	if err != nil {
		return active{}, err
	}
	var links set[string]
	remove := m.startHooks.add(new(startHook(func(*os.Process) ([]string, error) {
		link := bed.Dir + "/libfaketime-" + rand.Text()
		err := errors.Join(os.Symlink(library, link), unix.Lutimes(link, make([]unix.Timeval, 2)))
		links.add(&link)
		return []string{"LD_PRELOAD=" + link, "DONT_FAKE_MONOTONIC=1", fmt.Sprintf("FAKETIME=%+f", offset.Seconds())}, err
	})))
	shifted := func() (count int64) {
		for _, link := range links.all() {
			var status unix.Stat_t
			if unix.Lstat(*link, &status) == nil && status.Atim.Sec > 0 {
				count++
			}
		}
		return count
	}
	return active{effect: shifted, end: func() error { remove(); return nil }}, nil
}

func findFaketime() (string, error) {
	for _, directory := range []string{"/usr/lib/*", "/usr/lib*"} {
		if found, _ := filepath.Glob(directory + "/faketime/libfaketimeMT.so.1"); len(found) > 0 {
			return found[0], nil
		}
	}
	return "", errors.New("a wrong clock needs libfaketime; run `scripts/setup testbed`")
}

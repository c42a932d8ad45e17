package robustness

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// usage is the amount of each resource that a node holds while the cluster is calm.
type usage map[string]int64

// slack is how much each resource may grow in a run of any length, as caches and pools fill.
var slack = usage{"descriptors": 20, "files": 20, "small tables": 60, "segments": 60, "bytes of memory": memoryMiB << 20 / 4}

const tableBytes = "bytes of tables"

var anonymousMemory = regexp.MustCompile(`RssAnon:\s*(\d+) kB`)

// proc returns the node's directory in /proc. Reading it fails if the node is not running.
func (m *member) proc() string {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	if m.node.Process == nil {
		return "/proc/0"
	}
	return fmt.Sprint("/proc/", m.node.Process.Pid)
}

// memory returns what cgroup v2 would charge to the node and could not reclaim.
func (m *member) memory() (anonymous, sockets int64) {
	status, _ := os.ReadFile(m.proc() + "/status")
	if found := anonymousMemory.FindSubmatch(status); found != nil {
		anonymous, _ = strconv.ParseInt(string(found[1]), 10, 64)
	}
	// Unlike the lengths of the queues, this total of all machines is cheap to read.
	totals, _ := os.ReadFile("/proc/net/sockstat")
	if !manyTCPPages.Match(totals) {
		return anonymous << 10, 0
	}
	for _, table := range []string{"/net/tcp", "/net/tcp6"} {
		rows, _ := os.ReadFile(m.proc() + table)
		for row := range strings.Lines(string(rows)) {
			var sending, receiving int64
			if _, err := fmt.Sscanf(strings.Fields(row)[4], "%x:%x", &sending, &receiving); err == nil {
				sockets += sending + receiving
			}
		}
	}
	return anonymous << 10, sockets
}

var manyTCPPages = regexp.MustCompile(`TCP:.* mem \d{4}`)

func (r *run) checkMemory(m *member) {
	if anonymous, sockets := m.memory(); anonymous+sockets > r.limits.memoryBytes {
		r.violate(overMemory, "%v uses %d MiB and %d MiB of socket buffers, with a limit of %d MiB",
			m, anonymous>>20, sockets>>20, r.limits.memoryBytes>>20)
	}
}

// measure skips the files and descriptors that disappear meanwhile.
func (m *member) measure() usage {
	isData := func(path string) bool { return slices.Contains([]string{".sst", ".wal"}, filepath.Ext(path)) }
	used := usage{}
	used["bytes of memory"], _ = m.memory()
	descriptors, _ := filepath.Glob(m.proc() + "/fd/*")
	for _, descriptor := range descriptors {
		if path, err := os.Readlink(descriptor); err == nil && !isData(path) {
			used["descriptors"]++
		}
	}
	_ = filepath.WalkDir(m.node.Dir, func(path string, entry os.DirEntry, _ error) error {
		switch filepath.Ext(path) {
		case ".wal":
			used["segments"]++
		case ".sst":
			// The large files grow with the history, and so do the files of changes.
			if info, err := entry.Info(); err == nil {
				used[tableBytes] += info.Size()
				if info.Size() < 256<<10 && !hasChanges(path) {
					used["small tables"]++
				}
			}
		default:
			used["files"]++
		}
		return nil
	})
	return used
}

// hasChanges looks for the name of the column family in the properties of a table. Each flush adds two files of
// changes. They overlap no other file, so RocksDB leaves them as they are until their revisions are compacted.
func hasChanges(table string) bool {
	contents, _ := os.ReadFile(table)
	return bytes.Contains(contents, []byte("namechanges"))
}

// checkCreep waits until each node is back near the highest use in the first third of the run.
func (r *run) checkCreep() {
	err := retry(r.limits.named, func() error {
		for m, samples := range r.usage {
			used := m.measure()
			// For an hour after a backup process has stopped, the log may grow by twice the size of the state.
			if r.plan.backup {
				used["segments"] -= 2 * used[tableBytes] >> 20
			}
			delete(used, tableBytes)
			for resource, now := range used {
				var early int64
				for _, sample := range samples[:len(samples)/3+1] {
					early = max(early, sample[resource])
				}
				if now > early+slack[resource] {
					return fmt.Errorf("%v has grown from %d to %d %s", m, early, now, resource)
				}
			}
		}
		return nil
	})
	if err != nil {
		r.violate(creep, "%v", err)
	}
}

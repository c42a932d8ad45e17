package world

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// mountDisk keeps the data in memory, so that a sync takes only the delay that a fault gives it.
func (m *machine) mountDisk(mib int) error {
	if err := os.Mkdir(m.Disk(), 0o755); err != nil {
		return err
	}
	return unix.Mount("tmpfs", m.Disk(), "tmpfs", 0, fmt.Sprintf("size=%dm,mode=755", mib))
}

func (m *machine) fill(leaveMiB int64) (active, error) {
	file, err := os.OpenFile(m.Disk(), unix.O_TMPFILE|os.O_WRONLY, 0o600)
	if err != nil {
		return active{}, err
	}
	// The machine's programs write meanwhile, so the free space is measured again after each step.
	const stepBytes = 16 << 20
	for filled := int64(0); ; {
		var volume unix.Statfs_t
		if err := unix.Statfs(m.Disk(), &volume); err != nil {
			return active{}, errors.Join(err, file.Close())
		}
		step := min(stepBytes, int64(volume.Bavail)*volume.Bsize-leaveMiB<<20)
		if step <= 0 {
			return active{effect: func() int64 { return filled }, end: file.Close}, nil
		}
		if err := unix.Fallocate(int(file.Fd()), 0, filled, step); err == nil {
			filled += step
		} else if err != unix.ENOSPC && err != unix.EINTR {
			return active{}, errors.Join(err, file.Close())
		}
	}
}

func (m *machine) damage(pattern string) (active, error) {
	paths, err := m.find(pattern)
	if err != nil {
		return active{}, err
	}
	var largest *os.File
	var size int64
	for _, path := range paths {
		// The machine's programs may have removed the file.
		if file, err := os.OpenFile(path, os.O_RDWR, 0); err == nil {
			defer file.Close()
			if info, err := file.Stat(); err == nil && info.Size() > size {
				largest, size = file, info.Size()
			}
		}
	}
	if largest == nil {
		return over(0), nil
	}
	bytes := make([]byte, min(3, size-size/2))
	if _, err := largest.ReadAt(bytes, size/2); err != nil {
		return active{}, err
	}
	for index := range bytes {
		bytes[index] ^= 0xff
	}
	written, err := largest.WriteAt(bytes, size/2)
	return over(written), err
}

func (m *machine) delete(pattern string) (active, error) {
	paths, err := m.find(pattern)
	for _, path := range paths {
		err = errors.Join(err, os.RemoveAll(path))
	}
	return over(len(paths)), err
}

// find refuses other paths than those on the machine's disk, because the host's files are visible too.
func (m *machine) find(pattern string) ([]string, error) {
	if pattern = filepath.Clean(pattern); !strings.HasPrefix(pattern, m.Disk()+"/") {
		return nil, fmt.Errorf("%s is not under %s", pattern, m.Disk())
	}
	return filepath.Glob(pattern)
}

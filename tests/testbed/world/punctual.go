package world

import (
	"runtime"
	"slices"
	"sort"
	"time"

	"golang.org/x/sys/unix"
)

// Go's timers can be a millisecond late, which is more than a round trip in a data center. The loops that
// delay packets and calls therefore have their own threads, and sleep in ppoll.

// bePunctual gives the calling goroutine a thread that is woken on time even if the processors are busy.
func bePunctual() {
	runtime.LockOSThread()
	// Without these settings, the delays are only less exact.
	_ = unix.Prctl(unix.PR_SET_TIMERSLACK, 1, 0, 0, 0)
	_ = unix.Setpriority(unix.PRIO_PROCESS, unix.Gettid(), -20)
}

// schedule holds items in the order in which they are due.
type schedule[T any] []scheduled[T]

type scheduled[T any] struct {
	due  time.Time
	item T
}

func (s *schedule[T]) add(due time.Time, item T) {
	index := sort.Search(len(*s), func(index int) bool { return (*s)[index].due.After(due) })
	*s = slices.Insert(*s, index, scheduled[T]{due, item})
}

// release passes on the items that are due.
func (s *schedule[T]) release(deliver func(T)) {
	for now := time.Now(); len(*s) > 0 && !(*s)[0].due.After(now); {
		item := (*s)[0].item
		*s = (*s)[1:]
		deliver(item)
	}
}

// wait returns the events of a file descriptor, or 0 when the next item is due.
func (s *schedule[T]) wait(descriptor int) int16 {
	var timeout *unix.Timespec
	if len(*s) > 0 {
		timeout = new(unix.NsecToTimespec(max(0, time.Until((*s)[0].due).Nanoseconds())))
	}
	polled := []unix.PollFd{{Fd: int32(descriptor), Events: unix.POLLIN}}
	if _, err := unix.Ppoll(polled, timeout, nil); err != nil && err != unix.EINTR {
		panic(err)
	}
	return polled[0].Revents
}

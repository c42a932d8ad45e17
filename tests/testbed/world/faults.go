package world

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"

	"raftkv/testbed/bed"
)

// active is a fault that has started.
type active struct {
	effect func() int64
	end    func() error
	// Only a memory limit has kills.
	kills func() (int64, error)
}

func (a active) observe() (seen bed.Reply, err error) {
	seen.Effect = a.effect()
	if a.kills != nil {
		seen.Kills, err = a.kills()
	}
	return seen, err
}

// over describes a fault that has no duration.
func over(effect int) active {
	return active{effect: func() int64 { return int64(effect) }, end: func() error { return nil }}
}

// serveFault keeps a fault active for as long as its connection is open.
func (w *world) serveFault(connection *net.UnixConn) {
	messages := json.NewDecoder(connection)
	messages.DisallowUnknownFields()
	reply := func(seen bed.Reply, err error) {
		seen.Error = describe(err)
		// If the client has gone, the next read fails.
		_ = json.NewEncoder(connection).Encode(seen)
	}
	var fault bed.Fault
	if err := messages.Decode(&fault); err != nil {
		reply(bed.Reply{}, err)
		return
	}
	started, err := w.start(fault)
	if err != nil {
		reply(bed.Reply{}, err)
		return
	}
	for inquiry := (bed.Inquiry{}); err == nil && !inquiry.End; err = messages.Decode(&inquiry) {
		reply(started.observe())
	}
	seen, observeError := started.observe()
	if err = errors.Join(err, observeError, started.end()); err == nil && seen.Effect == 0 {
		err = bed.ErrNoEffect
	}
	reply(seen, err)
}

func describe(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

func (w *world) start(fault bed.Fault) (active, error) {
	if fault.Link != nil {
		return w.wire.start(*fault.Link)
	}
	m, err := w.machine(fault.Machine)
	switch {
	case err != nil:
		return active{}, err
	case fault.Disk != nil && !slices.Contains(w.Calls, fault.Disk.Call):
		return active{}, fmt.Errorf("`testbed run -calls` does not include %q", fault.Disk.Call)
	case fault.Disk != nil:
		return m.startDiskFault(*fault.Disk)
	case fault.Fill != nil:
		return m.fill(fault.Fill.LeaveMiB)
	case fault.Damage != "":
		return m.damage(fault.Damage)
	case fault.Delete != "":
		return m.delete(fault.Delete)
	case fault.Crash:
		return m.crash()
	case fault.Pause:
		return m.pause()
	case fault.MemoryMiB != 0:
		return m.limitMemory(w.name, fault.MemoryMiB)
	case fault.Clock != 0:
		return m.shiftClock(fault.Clock)
	}
	return active{}, errors.New("the message names no fault")
}

// set is a list that can change while other goroutines iterate over it.
type set[T any] struct {
	mutex sync.Mutex
	items []*T
}

func (s *set[T]) add(item *T) (remove func()) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.items = append(s.items, item)
	return func() {
		s.mutex.Lock()
		defer s.mutex.Unlock()
		s.items = slices.DeleteFunc(slices.Clone(s.items), func(other *T) bool { return other == item })
	}
}

func (s *set[T]) all() []*T {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return s.items
}

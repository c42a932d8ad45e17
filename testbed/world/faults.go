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
}

// over describes a fault that has no duration.
func over(effect int) active {
	return active{func() int64 { return int64(effect) }, func() error { return nil }}
}

// serveFault keeps a fault active for as long as its connection is open.
func (w *world) serveFault(connection *net.UnixConn) {
	messages := json.NewDecoder(connection)
	messages.DisallowUnknownFields()
	reply := func(effect int64, err error) {
		// If the client has gone, the next read fails.
		_ = json.NewEncoder(connection).Encode(bed.Reply{Effect: effect, Error: describe(err)})
	}
	var fault bed.Fault
	if err := messages.Decode(&fault); err != nil {
		reply(0, err)
		return
	}
	started, err := w.start(fault)
	if err != nil {
		reply(0, err)
		return
	}
	for inquiry := (bed.Inquiry{}); err == nil && !inquiry.End; err = messages.Decode(&inquiry) {
		reply(started.effect(), nil)
	}
	effect := started.effect()
	if err = errors.Join(err, started.end()); err == nil && effect == 0 {
		err = bed.ErrNoEffect
	}
	reply(effect, err)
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
	case fault.Clock != 0:
		return m.shiftClock(fault.Clock), nil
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

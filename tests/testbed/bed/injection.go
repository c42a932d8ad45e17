package bed

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
)

// ErrNoEffect means that a fault has affected nothing, so a test with it has proved nothing.
var ErrNoEffect = errors.New(NoEffect)

// Injection is a fault that lasts until End is called or the process exits.
type Injection struct {
	connection net.Conn
	replies    *json.Decoder
}

// Inject starts a fault.
func Inject(fault Fault) (*Injection, error) {
	connection, err := net.Dial("unix", Socket)
	if err != nil {
		return nil, fmt.Errorf("this program must run under `testbed run`: %w", err)
	}
	injection := &Injection{connection, json.NewDecoder(connection)}
	if _, err := injection.ask(fault); err != nil {
		connection.Close()
		return nil, err
	}
	return injection, nil
}

// Strike causes a fault that has no duration, such as a crash.
func Strike(fault Fault) error {
	injection, err := Inject(fault)
	if err != nil {
		return err
	}
	return injection.End()
}

// Effect returns how many packets, calls, bytes, files or processes the fault has affected so far.
func (i *Injection) Effect() (int64, error) {
	reply, err := i.ask(Inquiry{})
	return reply.Effect, err
}

// Kills returns how many processes the kernel has killed so far because of this memory limit.
func (i *Injection) Kills() (int64, error) {
	reply, err := i.ask(Inquiry{})
	return reply.Kills, err
}

// End ends the fault, and returns ErrNoEffect if it has affected nothing.
func (i *Injection) End() error {
	defer i.connection.Close()
	_, err := i.ask(Inquiry{End: true})
	return err
}

func (i *Injection) ask(message any) (reply Reply, err error) {
	if err := json.NewEncoder(i.connection).Encode(message); err != nil {
		return reply, err
	}
	if err := i.replies.Decode(&reply); err != nil {
		return reply, err
	}
	switch reply.Error {
	case "":
		return reply, nil
	case NoEffect:
		return reply, ErrNoEffect
	}
	return reply, errors.New(reply.Error)
}

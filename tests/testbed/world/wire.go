package world

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"raftkv/testbed/bed"
)

const (
	mtu = 1500
	// A link with a limited bandwidth drops the packets that would wait longer than this.
	queueTime = 50 * time.Millisecond
	// The rules of faults lie between the wire's own rule and that of the main routing table.
	firstPriority, priorities = 2, 30_000
)

var protocols = map[string]byte{"icmp": unix.IPPROTO_ICMP, "tcp": unix.IPPROTO_TCP, "udp": unix.IPPROTO_UDP}

// wire delays and drops packets, as netem would. It treats TCP and UDP alike.
type wire struct {
	device  int
	faults  set[linkFault]
	started atomic.Int64
}

type linkFault struct {
	bed.Link
	effect atomic.Int64
	// Only the wire's goroutine uses the remaining fields.
	firstPacket time.Time
	busyUntil   map[bed.Machine]time.Time
	dead        map[flow]bool
}

type flow struct {
	protocol         byte
	from, to         bed.Machine
	fromPort, toPort uint16
}

func newWire() (*wire, error) {
	device, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("cannot open /dev/net/tun: %w", err)
	}
	request, err := unix.NewIfreq(wireDevice)
	if err != nil {
		return nil, err
	}
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	if err := unix.IoctlIfreq(device, unix.TUNSETIFF, request); err != nil {
		return nil, fmt.Errorf("cannot create a TUN device: %w", err)
	}
	return &wire{device: device}, configureRouter()
}

func (w *wire) start(link bed.Link) (active, error) {
	if link.Protocol != "" && protocols[link.Protocol] == 0 {
		return active{}, fmt.Errorf("there is no protocol %q; choose udp, tcp or icmp", link.Protocol)
	}
	fault := &linkFault{Link: link, busyUntil: map[bed.Machine]time.Time{}, dead: map[flow]bool{}}
	priority := firstPriority + w.started.Add(1)%priorities
	if err := divert("add", link, priority); err != nil {
		return active{}, err
	}
	remove := w.faults.add(fault)
	return active{effect: fault.effect.Load, end: func() error { remove(); return divert("delete", link, priority) }}, nil
}

func (w *wire) carry() {
	bePunctual()
	var held schedule[[]byte]
	buffer := make([]byte, mtu)
	for {
		if length, err := unix.Read(w.device, buffer); err != nil {
			held.wait(w.device)
		} else if due, arrives := w.fate(buffer[:length]); arrives {
			held.add(due, slices.Clone(buffer[:length]))
		}
		held.release(func(packet []byte) {
			if _, err := unix.Write(w.device, packet); err != nil {
				panic(err)
			}
		})
	}
}

// fate applies all faults to a packet, and returns when it arrives.
func (w *wire) fate(packet []byte) (due time.Time, arrives bool) {
	if packet[0]>>4 != 4 {
		return due, false
	}
	f := flow{protocol: packet[9], from: bed.Machine(packet[15]), to: bed.Machine(packet[19])}
	if ports := packet[packet[0]&0xf*4:]; len(ports) >= 4 && f.protocol != unix.IPPROTO_ICMP {
		f.fromPort, f.toPort = binary.BigEndian.Uint16(ports), binary.BigEndian.Uint16(ports[2:])
	}
	due = time.Now()
	for _, fault := range w.faults.all() {
		if !fault.matches(f) && !(fault.BothWays && fault.matches(f.reversed())) {
			continue
		}
		delay, arrives := fault.apply(f, len(packet), due)
		if delay > 0 || !arrives {
			fault.effect.Add(1)
		}
		if !arrives {
			return due, false
		}
		due = due.Add(delay)
	}
	return due, true
}

func (f flow) reversed() flow { return flow{f.protocol, f.to, f.from, f.toPort, f.fromPort} }

func (l *linkFault) matches(f flow) bool {
	includes := func(machines []bed.Machine, m bed.Machine) bool {
		return slices.Contains(machines, m) || len(machines) == 0 && m <= machinesMax
	}
	return includes(l.From, f.from) && includes(l.To, f.to) &&
		(l.Protocol == "" || protocols[l.Protocol] == f.protocol) && (l.Port == 0 || l.Port == f.toPort) &&
		(l.ExceptFromPort == 0 || l.ExceptFromPort != f.fromPort)
}

func (l *linkFault) apply(f flow, bytes int, now time.Time) (delay time.Duration, arrives bool) {
	if l.firstPacket.IsZero() {
		l.firstPacket = now
	}
	if l.DeadFlows && now.Sub(l.firstPacket) < bed.DeadFlowWindow {
		l.dead[f], l.dead[f.reversed()] = true, true
	}
	if l.dead[f] || rand.Float64() < l.Loss {
		return 0, false
	}
	if l.BitsPerSecond > 0 {
		if delay = max(0, l.busyUntil[f.from].Sub(now)); delay > queueTime {
			return 0, false
		}
		delay += time.Duration(8*bytes) * time.Second / time.Duration(l.BitsPerSecond)
		l.busyUntil[f.from] = now.Add(delay)
	}
	if rand.Float64() < l.Reorder {
		delay += bed.ReorderDelay
	}
	return delay + l.Delay, true
}

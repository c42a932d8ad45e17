package bed

import "time"

// A client sends one JSON object on each line, and receives one Reply for each of them. The first line
// is a Fault, which lasts until an Inquiry ends it or the connection closes. For example:
//
//	{"machine": 2, "disk": {"call": "sync", "hang": true}}    {"effect": 0, "kills": 0}
//	{}                                                        {"effect": 3, "kills": 0}
//	{"end": true}                                             {"effect": 3, "kills": 0}

// Fault has exactly one of the fields after Machine.
type Fault struct {
	// Machine is the subject of every fault except Link.
	Machine Machine `json:"machine,omitzero"`

	Link *Link `json:"link,omitzero"`
	Disk *Disk `json:"disk,omitzero"`
	Fill *Fill `json:"fill,omitzero"`
	// Damage inverts three bytes in the middle of the largest file that matches this glob pattern.
	Damage string `json:"damage,omitzero"`
	// Delete removes the files and directories that match this glob pattern, up to a whole lost disk.
	Delete string `json:"delete,omitzero"`
	// Crash kills the machine's programs.
	Crash bool `json:"crash,omitzero"`
	// Pause stops the machine's programs while the fault lasts.
	Pause bool `json:"pause,omitzero"`
	// Clock is added to the wall clock of the programs that start while the fault lasts. It needs
	// libfaketime, and has no effect on programs in Go.
	Clock time.Duration `json:"clock_ns,omitzero"`
	// MemoryMiB is a limit that the programs share which start while the fault lasts. It uses the host's
	// version of cgroups. The machine's Disk is in memory, so the files that the programs write there count
	// toward the limit: keep large data in a directory of the host instead.
	MemoryMiB int64 `json:"memory_mib,omitzero"`
}

// Link changes the packets between machines. Its effect is the number of delayed or dropped packets.
type Link struct {
	// An empty list stands for all machines except the Client.
	From []Machine `json:"from,omitzero"`
	To   []Machine `json:"to,omitzero"`
	// BothWays includes the packets in the opposite direction.
	BothWays bool `json:"both_ways,omitzero"`
	// Protocol is "udp", "tcp" or "icmp". Without it, the fault affects all of them.
	Protocol string `json:"protocol,omitzero"`
	// Port selects the packets to this port of a machine in To.
	Port uint16 `json:"port,omitzero"`
	// ExceptFromPort exempts the packets from this port of a machine in From.
	ExceptFromPort uint16 `json:"except_from_port,omitzero"`

	Delay time.Duration `json:"delay_ns,omitzero"`
	// BitsPerSecond limits the rate at which each machine sends.
	BitsPerSecond int64 `json:"bits_per_second,omitzero"`
	// Loss is the share of the packets that are dropped, from 0 to 1.
	Loss float64 `json:"loss,omitzero"`
	// Reorder is the share of the packets that are late by ReorderDelay.
	Reorder float64 `json:"reorder,omitzero"`
	// DeadFlows drops the flows that are active within the first DeadFlowWindow, but no later ones.
	DeadFlows bool `json:"dead_flows,omitzero"`
}

const (
	// ReorderDelay is a typical difference between two paths through a network.
	ReorderDelay = 4 * time.Millisecond
	// DeadFlowWindow covers several heartbeats, and ends before a node would connect again.
	DeadFlowWindow = 500 * time.Millisecond
)

// Call is a group of system calls.
type Call string

// The calls that a Disk fault can affect, if `testbed run -calls` names them.
const (
	Sync Call = "sync"
	Read Call = "read"
	Open Call = "open"
)

// Disk changes the system calls of a machine's programs. Its effect is the number of those calls.
type Disk struct {
	Call Call `json:"call"`
	// Path and Thread are regular expressions for the open file and for the name of the calling thread.
	Path   string `json:"path,omitzero"`
	Thread string `json:"thread,omitzero"`
	// Times limits the number of affected calls.
	Times int64 `json:"times,omitzero"`

	Delay time.Duration `json:"delay_ns,omitzero"`
	// Hang holds the calls until the fault ends.
	Hang bool `json:"hang,omitzero"`
	// Errno makes the calls fail.
	Errno int32 `json:"errno,omitzero"`
}

// Fill uses up a machine's disk, as another program would. Its effect is the number of bytes.
type Fill struct {
	LeaveMiB int64 `json:"leave_mib"`
}

// Inquiry asks for the effect of a fault.
type Inquiry struct {
	// End ends the fault. It is an error if the fault has had no effect.
	End bool `json:"end,omitzero"`
}

// Reply is the response to every message.
type Reply struct {
	// Effect counts the packets, calls, bytes, files or processes that the fault has affected.
	Effect int64 `json:"effect"`
	// Kills counts the processes that the kernel has killed at a memory limit.
	Kills int64  `json:"kills"`
	Error string `json:"error,omitzero"`
}

// NoEffect is the Error of a fault that has ended without affecting anything.
const NoEffect = "the fault had no effect"

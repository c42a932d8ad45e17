package bed_test

// These tests run under `testbed run`. They observe each fault as a program on the machines would.

import (
	"bytes"
	"errors"
	"io"
	"net"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	. "raftkv/testbed/bed"
)

const (
	deadline = 30 * time.Second
	one, two = Machine(1), Machine(2)
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func inject(t *testing.T, fault Fault) *Injection {
	injection := must(Inject(fault))
	t.Cleanup(func() {
		if err := injection.End(); err != nil {
			t.Error(err)
		}
	})
	return injection
}

func awaitEffect(t *testing.T, injection *Injection) {
	for end := time.Now().Add(deadline); must(injection.Effect()) == 0; time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal(ErrNoEffect)
		}
	}
}

func socket(t *testing.T, m Machine) (opened net.PacketConn) {
	must(0, m.Do(func() (err error) {
		opened, err = net.ListenPacket("udp4", m.Address()+":0")
		return err
	}))
	t.Cleanup(func() { opened.Close() })
	must(0, opened.SetDeadline(time.Now().Add(deadline)))
	return opened
}

func send(from, to net.PacketConn, number byte) { must(from.WriteTo([]byte{number}, to.LocalAddr())) }

func next(socket net.PacketConn) byte {
	number := make([]byte, 1)
	_, _, err := socket.ReadFrom(number)
	return must(number[0], err)
}

// transfer returns how long it takes to send this many bytes from machine 1 to the client with TCP.
func transfer(t *testing.T, size int) time.Duration {
	listener := must(net.Listen("tcp", Client.Address()+":0"))
	defer listener.Close()
	began := time.Now()
	sender := must(one.Dial(t.Context(), "tcp", listener.Addr().String()))
	defer sender.Close()
	go sender.Write(make([]byte, size))
	must(io.ReadFull(must(listener.Accept()), make([]byte, size)))
	return time.Since(began)
}

func TestADelayAppliesToEachDirection(t *testing.T) {
	inject(t, Fault{Link: &Link{To: []Machine{Client}, BothWays: true, Delay: 50 * time.Millisecond}})
	if took := transfer(t, 1); took < 150*time.Millisecond {
		t.Errorf("a handshake and one byte took %v", took)
	}
}

func TestTheBandwidthIsLimitedWithPacketsOfTheMTU(t *testing.T) {
	limit := inject(t, Fault{Link: &Link{To: []Machine{Client}, BitsPerSecond: 8_000_000}})
	if took := transfer(t, 300_000); took < 300*time.Millisecond || must(limit.Effect()) < 200 {
		t.Errorf("300 kB took %v and %d packets", took, must(limit.Effect()))
	}
}

func TestALinkFailsInOneDirection(t *testing.T) {
	first, second, third := socket(t, 1), socket(t, 2), socket(t, 3)
	broken := inject(t, Fault{Link: &Link{From: []Machine{1}, To: []Machine{2}, Loss: 1}})
	send(first, second, 1)
	awaitEffect(t, broken)
	send(second, first, 2)
	send(third, second, 3)
	if next(first) != 2 || next(second) != 3 {
		t.Error("the wrong packets have arrived")
	}
}

func TestBlockedUDPLeavesTCPAlone(t *testing.T) {
	blocked := inject(t, Fault{Link: &Link{To: []Machine{Client}, Protocol: "udp", Loss: 1}})
	send(socket(t, 1), socket(t, Client), 1)
	transfer(t, 1)
	if dropped := must(blocked.Effect()); dropped != 1 {
		t.Errorf("%d packets were dropped", dropped)
	}
}

func TestReorderingLosesNothing(t *testing.T) {
	first, second := socket(t, 1), socket(t, 2)
	inject(t, Fault{Link: &Link{Reorder: 0.5}})
	for number := range byte(100) {
		send(first, second, number)
	}
	var arrived []byte
	for range 100 {
		arrived = append(arrived, next(second))
	}
	if slices.IsSorted(arrived) {
		t.Error("the packets have kept their order")
	}
}

func TestANewFlowPassesWhereAnOldOneIsDead(t *testing.T) {
	old, receiver := socket(t, 1), socket(t, 2)
	dead := inject(t, Fault{Link: &Link{DeadFlows: true}})
	send(old, receiver, 1)
	awaitEffect(t, dead)
	time.Sleep(DeadFlowWindow)
	send(old, receiver, 2)
	send(socket(t, 1), receiver, 3)
	if first := next(receiver); first != 3 {
		t.Errorf("packet %d has arrived", first)
	}
}

func write(m Machine, name string) *exec.Cmd {
	return m.Command("dd", "if=/dev/zero", "of="+m.Disk()+"/"+name, "bs=4096", "count=1", "conv=fsync")
}

func TestASyncIsSlowAndFailsOnlyForItsFileAndMachine(t *testing.T) {
	inject(t, Fault{Machine: 1, Disk: &Disk{Call: Sync, Path: "bad$", Delay: 200 * time.Millisecond, Errno: int32(syscall.EIO)}})
	began := time.Now()
	if err := write(1, "bad").Run(); err == nil || time.Since(began) < 200*time.Millisecond {
		t.Errorf("the sync has returned %v after %v", err, time.Since(began))
	}
	must(0, errors.Join(write(1, "good").Run(), write(2, "bad").Run()))
}

func TestAReadHangsUntilTheFaultEnds(t *testing.T) {
	hanging := must(Inject(Fault{Machine: 1, Disk: &Disk{Call: Read, Hang: true}}))
	// The dynamic linker reads the C library with pread.
	done := make(chan error, 1)
	go func() { done <- one.Command("true").Run() }()
	awaitEffect(t, hanging)
	must(0, write(2, "meanwhile").Run())
	if len(done) > 0 {
		t.Error("the read has not waited")
	}
	must(0, hanging.End())
	must(0, <-done)
}

func TestAFullDiskHasSpaceAgainAfterwards(t *testing.T) {
	full := must(Inject(Fault{Machine: 2, Fill: &Fill{}}))
	if err := os.WriteFile(two.Disk()+"/new", []byte{1}, 0o600); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("a write has returned %v", err)
	}
	must(0, errors.Join(full.End(), write(2, "new").Run()))
}

func TestFilesAreDamagedAndDeleted(t *testing.T) {
	path := one.Disk() + "/table"
	must(0, errors.Join(write(1, "table").Run(), Strike(Fault{Machine: 1, Damage: path})))
	if damaged := bytes.Count(must(os.ReadFile(path)), []byte{0xff}); damaged != 3 {
		t.Errorf("%d bytes are damaged", damaged)
	}
	if Strike(Fault{Machine: 2, Delete: two.Disk() + "/../disk1/table"}) == nil {
		t.Error("a fault has left its disk")
	}
	must(0, Strike(Fault{Machine: 1, Delete: path}))
	if _, err := os.Stat(path); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the file is still there: %v", err)
	}
}

func TestAProgramHasAWrongClockIsPausedAndCrashes(t *testing.T) {
	clock := inject(t, Fault{Machine: 1, Clock: time.Hour})
	program := one.Command("sh", "-c", "date +%s; exec sleep 100 >&-")
	output := must(program.StdoutPipe())
	must(0, program.Start())
	seconds := must(strconv.ParseInt(strings.TrimSpace(string(must(io.ReadAll(output)))), 10, 64))
	if ahead := time.Until(time.Unix(seconds, 0)); ahead.Round(time.Hour) != time.Hour {
		t.Errorf("the clock is ahead by %v", ahead)
	}
	awaitEffect(t, clock)
	inject(t, Fault{Machine: 1, Pause: true})
	var status syscall.WaitStatus
	if must(syscall.Wait4(program.Process.Pid, &status, syscall.WUNTRACED, nil)); !status.Stopped() {
		t.Errorf("the program has the status %v", status)
	}
	must(0, Strike(Fault{Machine: 1, Crash: true}))
	if program.Wait() == nil {
		t.Error("the program has survived")
	}
}

func TestTheKernelKillsOnlyAProgramThatExceedsItsMemoryLimit(t *testing.T) {
	use := func(m Machine, size string) error {
		return m.Command("dd", "if=/dev/zero", "of=/dev/null", "count=1", "bs="+size).Run()
	}
	limit := must(Inject(Fault{Machine: 1, MemoryMiB: 32}))
	must(0, errors.Join(use(1, "8M"), use(2, "48M")))
	if err := use(1, "48M"); err == nil || must(limit.Kills()) != 1 {
		t.Errorf("the program has returned %v after %d kills", err, must(limit.Kills()))
	}
	must(0, errors.Join(limit.End(), use(1, "48M")))
}

func TestAFaultWithoutAnEffectIsAnError(t *testing.T) {
	missing := Machine(3).Disk() + "/missing"
	for _, fault := range []Fault{{Link: &Link{Loss: 1}}, {Disk: &Disk{Call: Sync, Hang: true}}, {Fill: &Fill{LeaveMiB: 1 << 20}},
		{Damage: missing}, {Delete: missing}, {Crash: true}, {Pause: true}, {Clock: time.Hour}, {MemoryMiB: 64}} {
		fault.Machine = 3
		if err := Strike(fault); !errors.Is(err, ErrNoEffect) {
			t.Errorf("%+v: %v", fault, err)
		}
	}
}

package world

import (
	"fmt"
	"unsafe"

	"golang.org/x/sys/unix"

	"raftkv/testbed/bed"
)

// The kernel reports the selected system calls to the test bed, as seccomp_unotify(2) describes. Unlike
// a preloaded library, that treats programs in Go and in Rust alike.

var systemCalls = map[bed.Call][]uint32{
	bed.Sync: {unix.SYS_FSYNC, unix.SYS_FDATASYNC},
	bed.Read: {unix.SYS_PREAD64, unix.SYS_PREADV, unix.SYS_PREADV2},
	bed.Open: {unix.SYS_OPENAT},
}

// notification is struct seccomp_notif.
type notification struct {
	id        uint64
	thread, _ uint32
	number, _ uint32
	_         uint64
	arguments [6]uint64
}

// response is struct seccomp_notif_resp.
type response struct {
	id            uint64
	_             int64
	negativeErrno int32
	flags         uint32
}

// intercept makes the calls of this thread and of its descendants wait for the returned listener.
func intercept(calls []bed.Call) (listener int, err error) {
	filter := []unix.SockFilter{{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}}
	for _, call := range calls {
		for _, number := range systemCalls[call] {
			filter = append(filter,
				unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: number, Jf: 1},
				unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_USER_NOTIF})
		}
	}
	filter = append(filter, unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW})
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	// As with a real disk, only a fatal signal interrupts a waiting call.
	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV
	descriptor, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return 0, fmt.Errorf("cannot intercept system calls, which needs Linux 5.19: %w", errno)
	}
	return int(descriptor), nil
}

// receive returns false if a signal has interrupted the call.
func receive(listener int) (call notification, isWaiting bool) {
	errno := ioctl(listener, unix.SECCOMP_IOCTL_NOTIF_RECV, unsafe.Pointer(&call))
	return call, errno == 0
}

// respond lets a call fail with errno, or proceed if that is 0. Its caller may have been killed.
func respond(listener int, id uint64, errno int32) {
	verdict := response{id: id, negativeErrno: -errno}
	if errno == 0 {
		verdict.flags = unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE
	}
	for ioctl(listener, unix.SECCOMP_IOCTL_NOTIF_SEND, unsafe.Pointer(&verdict)) == unix.EINTR {
	}
}

func ioctl(descriptor int, request uintptr, argument unsafe.Pointer) unix.Errno {
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(descriptor), request, uintptr(argument))
	return errno
}

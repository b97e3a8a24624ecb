package logpipe

import (
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/sockowner"
)

// addressPrefix begins the address of a pipe's copier, so that a writer can find it.
func addressPrefix(pipe *unix.Stat_t) string { return fmt.Sprintf("@lockersh-log-%d-", pipe.Ino) }

// Bypass replaces a descriptor that leads to a copier with that copier's file, which has all earlier output by
// then. Any other descriptor stays as it is, and so does one that leads to the copier of another user.
//
// An inner lockersh with checkpoints uses it, because a checkpoint cannot contain the pipe.
func Bypass(fd int) {
	var pipe unix.Stat_t
	err := unix.Fstat(fd, &pipe)
	if err != nil || pipe.Mode&unix.S_IFMT != unix.S_IFIFO {
		return
	}
	prefix := addressPrefix(&pipe)
	sockets, _ := os.ReadFile("/proc/self/net/unix") // each line ends with an address: see proc_pid_net(5)
	for word := range strings.FieldsSeq(string(sockets)) {
		if !strings.HasPrefix(word, prefix) {
			continue
		}
		file := Address(word).askForFile(pipe.Uid)
		if file >= 0 {
			_, _ = unix.Dup3(file, fd, 0), unix.Close(file) // neither can fail for open descriptors
			return
		}
	}
}

// askForFile returns a descriptor for the copier's file, or -1. Anybody can choose an address, so the copier
// must belong to the owner of the pipe.
func (a Address) askForFile(owner uint32) (file int) {
	conn, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return -1
	}
	defer unix.Close(conn)
	err = unix.Connect(conn, &unix.SockaddrUnix{Name: string(a)})
	if err != nil {
		return -1
	}
	peer, err := sockowner.Peer(conn)
	if err != nil || peer.Uid != owner {
		return -1
	}
	for err = unix.EINTR; err == unix.EINTR; {
		_, err = unix.Poll([]unix.PollFd{{Fd: int32(conn), Events: unix.POLLIN}}, int(flushTime.Milliseconds()))
	}
	control := make([]byte, unix.CmsgSpace(4)) // a descriptor has four bytes
	_, size, _, _, err := unix.Recvmsg(conn, make([]byte, 1), control, unix.MSG_CMSG_CLOEXEC)
	if err != nil {
		return -1
	}
	messages, _ := unix.ParseSocketControlMessage(control[:size])
	if len(messages) == 0 {
		return -1
	}
	files, _ := unix.ParseUnixRights(&messages[0])
	if len(files) == 0 {
		return -1
	}
	return files[0]
}

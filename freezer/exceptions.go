package freezer

import (
	"encoding/binary"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"golang.org/x/sys/unix"
)

// This file finds what an Executor must exclude from a freeze: see Executor.addExceptions. The
// Executor's process is responsible for the thaw, so it must not block when it writes to its
// log. So the log must not be on a frozen file system, and processes that read the log must keep running.

// openForWriting lists regular files that this process has open for writing, one for each file
// system.
func openForWriting() (paths []string) {
	seen := map[uint64]bool{} // by device number
	eachOwnFile(func(fd int, st *unix.Stat_t, name string) {
		if st.Mode&unix.S_IFMT == unix.S_IFREG && strings.HasPrefix(name, "/") && !seen[st.Dev] && writable(fd) {
			seen[st.Dev] = true
			paths = append(paths, name)
		}
	})
	return paths
}

// outputReaders lists the processes that read our standard output and standard error, if these
// are pipes or UNIX sockets. An example is systemd's journal.
func outputReaders() (pids []int, err error) {
	ends := map[string]bool{}
	eachOwnFile(func(fd int, st *unix.Stat_t, name string) {
		switch {
		case fd > 2 || !writable(fd):
		case st.Mode&unix.S_IFMT == unix.S_IFIFO:
			ends[name] = true
		case st.Mode&unix.S_IFMT == unix.S_IFSOCK:
			// If socketPeer fails, we cannot find the readers of this socket, so they may get
			// frozen.
			if peer, err := socketPeer(uint32(st.Ino)); err == nil {
				ends[fmt.Sprintf("socket:[%d]", peer)] = true
			}
		}
	})
	if len(ends) == 0 {
		return nil, nil
	}
	all, err := allProcesses()
	if err != nil {
		return nil, fmt.Errorf("find the readers of our output: %w", err)
	}
	for _, pid := range all {
		if int(pid) != os.Getpid() && readsAny(pid, ends) {
			pids = append(pids, int(pid))
		}
	}
	return pids, nil
}

// socketPeer returns the inode of the socket at the other end of a connected UNIX socket
// (sock_diag(7)).
func socketPeer(inode uint32) (uint32, error) {
	const (
		showPeer   = 4  // UDIAG_SHOW_PEER
		peer       = 2  // UNIX_DIAG_PEER
		sizeofDiag = 16 // struct unix_diag_msg
	)
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return 0, err
	}
	defer unix.Close(fd)
	order := binary.NativeEndian
	var ask []byte
	ask = order.AppendUint32(ask, unix.SizeofNlMsghdr+24)
	ask = order.AppendUint16(ask, unix.SOCK_DIAG_BY_FAMILY)
	ask = order.AppendUint16(ask, unix.NLM_F_REQUEST)
	ask = append(ask, make([]byte, 8)...) // sequence and port
	ask = append(ask, unix.AF_UNIX, 0, 0, 0)
	for _, word := range []uint32{^uint32(0), inode, showPeer, ^uint32(0), ^uint32(0)} { // any state, any cookie
		ask = order.AppendUint32(ask, word)
	}
	if err := unix.Sendto(fd, ask, 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}); err != nil {
		return 0, err
	}
	buf := make([]byte, 4096)
	n, _, err := unix.Recvfrom(fd, buf, 0) // this does not block: the kernel has answered during Sendto
	if err != nil {
		return 0, err
	}
	if n < unix.SizeofNlMsghdr+sizeofDiag || order.Uint16(buf[4:]) != unix.SOCK_DIAG_BY_FAMILY {
		return 0, unix.ENOENT
	}
	for at := buf[unix.SizeofNlMsghdr+sizeofDiag : n]; len(at) >= unix.SizeofNlAttr; {
		size := int(order.Uint16(at))
		if size < unix.SizeofNlAttr || size > len(at) {
			break
		}
		if order.Uint16(at[2:]) == peer && size >= unix.SizeofNlAttr+4 {
			return order.Uint32(at[unix.SizeofNlAttr:]), nil
		}
		at = at[min((size+3)&^3, len(at)):]
	}
	return 0, unix.ENOTCONN
}

// readsAny reports whether a process has any of the given pipes and sockets open for reading.
// The keys of ends are their names as /proc/PID/fd shows them (proc_pid_fd(5)).
func readsAny(pid int32, ends map[string]bool) bool {
	files, _ := procfs.Of(pid).OpenFiles() // none if it has ended
	for fd, name := range files {
		if !ends[name] {
			continue
		}
		if flags, _, ok := procfs.Of(pid).FDInfo(fd); ok && flags&unix.O_ACCMODE != unix.O_WRONLY {
			return true
		}
	}
	return false
}

// withAncestors returns the given processes and all their ancestors, without init.
func withAncestors(pids []int) (all []int) {
	for _, at := range pids {
		for at > 1 && !slices.Contains(all, at) {
			st, err := procfs.Read(at)
			if err != nil {
				break
			}
			all = append(all, at)
			at = int(st.Parent)
		}
	}
	return all
}

// eachOwnFile calls visit for every open file of this process.
func eachOwnFile(visit func(fd int, st *unix.Stat_t, name string)) {
	files, _ := procfs.Self.OpenFiles()
	for fd, name := range files {
		var st unix.Stat_t
		if unix.Fstat(fd, &st) == nil {
			visit(fd, &st, name)
		}
	}
}

func writable(fd int) bool {
	flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
	return err == nil && flags&unix.O_ACCMODE != unix.O_RDONLY
}

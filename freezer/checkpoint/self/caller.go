package self

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strconv"
	"strings"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/freezer/internal/selfwire"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/host/sockowner"
)

// caller is a process that has connected to the server.
type caller struct {
	conn  *net.UnixConn
	in    *bufio.Reader // reads from conn
	pid   int
	uid   int
	root  int              // the eldest process of its job
	user  *checkpoint.User // nil if uid is 0
	pidfd int              // -1 for none
	asker checkpoint.Asker
	pipe  uint64 // the inode of the pipe for the answer
}

// soPeerPIDFD is the socket option SO_PEERPIDFD, which Linux has since 6.5.
const soPeerPIDFD = 77

// identify finds out which process is connected, and whether it may ask for a checkpoint.
func (c *caller) identify(root func(int) int) error {
	c.pidfd = -1
	raw, err := c.conn.SyscallConn()
	if err != nil {
		return err
	}
	var cred *unix.Ucred
	var groups []int
	var inner error
	err = raw.Control(func(fd uintptr) {
		if cred, inner = sockowner.Peer(int(fd)); inner != nil {
			return
		}
		if c.pid, c.uid = int(cred.Pid), int(cred.Uid); c.pid <= 0 {
			return // the caller is in another pid namespace, and is refused below
		}
		if groups, inner = peerGroups(int(fd)); inner != nil {
			return
		}
		pidfd, err := unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, soPeerPIDFD)
		if errors.Is(err, unix.ENOPROTOOPT) {
			// Older kernels lack SO_PEERPIDFD, so open the pidfd by the pid. If the caller has
			// ended and its pid was reused, the pidfd refers to the wrong process. The later checks
			// refuse that process, unless it belongs to the job and happens to have a pipe at the
			// requested descriptor.
			pidfd, err = unix.PidfdOpen(int(cred.Pid), 0)
		}
		if err != nil {
			inner = err
			return
		}
		c.pidfd = pidfd
	})
	if err = errors.Join(err, inner); err != nil {
		return fmt.Errorf("identify the caller: %w", err)
	}
	if c.pid <= 0 {
		return fmt.Errorf("the caller is in another pid namespace: %w", syscall.EPERM)
	}
	if c.uid != 0 {
		c.user = &checkpoint.User{UID: c.uid, GID: int(cred.Gid), Groups: groups}
	}
	return c.findJob(root)
}

// peerGroups returns the client's supplementary groups (SO_PEERGROUPS of socket(7)).
func peerGroups(fd int) ([]int, error) {
	buf := make([]byte, 4*65536) // NGROUPS_MAX
	size := uint32(len(buf))
	_, _, errno := unix.Syscall6(unix.SYS_GETSOCKOPT, uintptr(fd), unix.SOL_SOCKET, unix.SO_PEERGROUPS,
		uintptr(unsafe.Pointer(&buf[0])), uintptr(unsafe.Pointer(&size)), 0)
	if errno != 0 {
		return nil, os.NewSyscallError("getsockopt SO_PEERGROUPS", errno)
	}
	var groups []int
	for i := 0; i+4 <= int(size); i += 4 {
		groups = append(groups, int(binary.NativeEndian.Uint32(buf[i:])))
	}
	return groups, nil
}

// findJob finds the caller's job, and checks that the caller may have it checkpointed.
func (c *caller) findJob(root func(int) int) (err error) {
	if root == nil {
		c.root, err = unix.Getsid(c.pid)
	} else {
		c.root = root(c.pid)
	}
	if err != nil || c.root <= 1 || !descends(c.pid, c.root) {
		return fmt.Errorf("process %d does not belong to a job that this server checkpoints: %w", c.pid, syscall.EPERM)
	}
	if c.user == nil {
		return nil
	}
	// checkpoint.Checkpoint checks the owner of every process, but only after it has frozen the
	// job. Check the eldest process now, so that a user cannot get another user's job frozen.
	if uid, err := ownerOf(c.root); err != nil || uid != c.uid {
		return fmt.Errorf("user %d may not checkpoint process %d: %w", c.uid, c.root, syscall.EPERM)
	}
	return nil
}

// ownerOf returns the effective user of a process.
func ownerOf(pid int) (uid int, err error) {
	line, err := procfs.Of(pid).Status("Uid")
	if err != nil {
		return 0, err
	}
	ids := strings.Fields(line)
	if len(ids) != 4 {
		return 0, errors.New("/proc/PID/status has no valid line Uid")
	}
	return strconv.Atoi(ids[1])
}

// maxDepth bounds the loop in descends, because the process tree may change during the walk.
const maxDepth = 1 << 16

// descends reports whether a process descends from ancestor, or is ancestor itself.
func descends(pid, ancestor int) bool {
	for range maxDepth {
		if pid == ancestor {
			return true
		}
		if pid <= 1 {
			return false
		}
		s, err := procfs.Read(pid)
		if err != nil {
			return false
		}
		pid = int(s.Parent)
	}
	return false
}

// request reads the caller's request.
func (c *caller) request() (r selfwire.Request, err error) {
	line, err := selfwire.ReadLine(c.in)
	if err != nil {
		return r, fmt.Errorf("read the request: %w", err)
	}
	return selfwire.ParseRequest(line)
}

// rememberPipe checks that the descriptor is a pipe, and remembers its inode.
func (c *caller) rememberPipe(pipe int) error {
	c.asker = checkpoint.Asker{PID: c.pid, Pipe: pipe}
	inode, err := c.pipeInode()
	c.pipe = inode
	return err
}

// pipeInode returns the inode of the caller's pipe.
func (c *caller) pipeInode() (uint64, error) {
	path := fmt.Sprintf("/proc/%d/fd/%d", c.asker.PID, c.asker.Pipe)
	link, err := os.Readlink(path)
	if err != nil {
		return 0, fmt.Errorf("find the pipe for the answer: %w", err)
	}
	var n uint64
	if k, err := fmt.Sscanf(link, "pipe:[%d]", &n); k != 1 || err != nil {
		return 0, fmt.Errorf("descriptor %d is not a pipe: %w", c.asker.Pipe, syscall.EBADF)
	}
	return n, nil
}

// awaitClose tells the caller that its request is accepted, and waits until it has closed the connection.
func (c *caller) awaitClose() error {
	_, err := io.WriteString(c.conn, selfwire.Accepted)
	if err == nil {
		var n int
		if n, err = c.in.Read(make([]byte, 1)); n > 0 {
			err = fmt.Errorf("the caller sent more than one line: %w", syscall.EINVAL)
		}
	}
	_ = c.conn.Close()
	if err == io.EOF || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE) {
		return nil
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return fmt.Errorf("the caller did not close its connection, which cannot be part of a checkpoint: %w", syscall.ETIMEDOUT)
	}
	return fmt.Errorf("wait until the caller closes the connection: %w", err)
}

// checkWaiting returns an error if the caller no longer waits for a checkpoint.
func (c *caller) checkWaiting() error {
	n, err := unix.Poll([]unix.PollFd{{Fd: int32(c.pidfd), Events: unix.POLLIN}}, 0)
	if err != nil && err != unix.EINTR || n > 0 { // after EINTR the process lives, or poll would have reported its end
		return fmt.Errorf("process %d, which asked for the checkpoint, has ended: %w", c.pid, syscall.ESRCH)
	}
	if inode, err := c.pipeInode(); err != nil || inode != c.pipe {
		return fmt.Errorf("process %d, which asked for the checkpoint, no longer waits for the answer: %w", c.pid, syscall.EPIPE)
	}
	if !descends(c.pid, c.root) {
		return fmt.Errorf("process %d, which asked for the checkpoint, no longer belongs to the job: %w", c.pid, syscall.EPERM)
	}
	return nil
}

// tell writes a line into the caller's pipe, if the caller still waits for it.
func (c *caller) tell(line string) error {
	if err := c.checkWaiting(); err != nil {
		return err
	}
	return c.asker.Tell(line)
}

func (c *caller) close() {
	_ = c.conn.Close()
	if c.pidfd >= 0 {
		_ = unix.Close(c.pidfd)
	}
}

package job

import (
	"encoding/json"
	"io"
	"iter"
	"net"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/procfs"
)

// A desk is the socket at which a shepherd tells its descendants about their job. The environment
// cannot do that, because sudo, su and env -i replace it. The socket is abstract (unix(7)), so every
// user can reach it, and nothing has to be cleaned up. Its name is the shepherd's last argument.
type desk struct{ listener *net.UnixListener }

// answer is the only message of a desk.
type answer struct {
	Command int
	Changes words // the changes that [Job.Open] has made to the environment
}

// deskTime limits one conversation. The other side may be stopped.
const deskTime = 2 * time.Second

func deskAddress(name string) *net.UnixAddr {
	return &net.UnixAddr{Net: "unix", Name: "@" + procfs.ShepherdName + "/" + name}
}

// openDesk returns nil if the host forbids such sockets. The job's processes then have only their
// environment.
func openDesk(name string) *desk {
	listener, err := net.ListenUnix("unix", deskAddress(name))
	if err != nil {
		return nil
	}
	return &desk{listener}
}

// serve answers our descendants as long as this process lives.
func (d *desk) serve(a answer) {
	for d != nil {
		c, err := d.listener.AcceptUnix()
		if err != nil {
			_ = d.listener.Close()
			return
		}
		for s := range ancestors(peerOf(c)) {
			if int(s.PID) == os.Getpid() {
				_ = c.SetDeadline(time.Now().Add(deskTime))
				_ = json.NewEncoder(c).Encode(a)
				break
			}
		}
		_ = c.Close()
	}
}

// askShepherd asks the desk of one of our ancestors. If that fails, the answer is empty.
func askShepherd(pid int) (a answer) {
	text, _ := os.ReadFile(procfs.Of(pid).Path("cmdline"))
	argv := words(text).list()
	if len(argv) == 0 {
		return a
	}
	c, err := net.DialUnix("unix", nil, deskAddress(argv[len(argv)-1]))
	if err != nil {
		return a
	}
	defer c.Close()
	if peerOf(c) == pid { // any process can take an abstract name
		_ = c.SetDeadline(time.Now().Add(deskTime))
		_ = json.NewDecoder(io.LimitReader(c, maxOpening)).Decode(&a)
	}
	return a
}

// peerOf returns the pid of the process at the other end, or 0.
func peerOf(c *net.UnixConn) (pid int) {
	if raw, err := c.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) {
			if peer, err := unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED); err == nil {
				pid = int(peer.Pid)
			}
		})
	}
	return pid
}

// maxAncestors ends a walk in which reused pids form a cycle.
const maxAncestors = 1024

// ancestors yields the process pid, its parent, and so on.
func ancestors(pid int) iter.Seq[procfs.Stat] {
	return func(yield func(procfs.Stat) bool) {
		for range maxAncestors {
			s, err := procfs.Read(pid)
			if err != nil || !yield(s) {
				return
			}
			pid = int(s.Parent)
		}
	}
}

// Getenv returns a variable that [Job.Open] or [Replace] has set for the job that this process is part of.
// If a program such as sudo has removed the variable, Getenv asks the nearest shepherd above us.
func Getenv(name string) string {
	if value, ok := os.LookupEnv(name); ok {
		return value
	}
	for s := range ancestors(os.Getppid()) {
		switch s.Name() {
		case procfs.ShepherdName:
			for _, change := range askShepherd(int(s.PID)).Changes.list() {
				if value, ok := strings.CutPrefix(change, name+"="); ok {
					return value
				}
			}
		case "sudo": // after Replace there is no shepherd, but root can read the environment that sudo got
			if value, _ := procfs.Of(s.PID).Getenv(name); value != "" {
				return value
			}
		}
	}
	return ""
}

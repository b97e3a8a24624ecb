package job

import (
	"encoding/json"
	"io"
	"iter"
	"net"
	"os"
	"strings"
	"time"

	"github.com/lockerd/lockerd/internal/holding/jobtree"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/host/sockowner"
)

// A pauseListener is the socket at which a shepherd tells its descendants about their job. The environment
// cannot do that, because sudo, su and env -i replace it. The socket is abstract (unix(7)), so every
// user can reach it, and nothing has to be cleaned up. Its name is the shepherd's last argument.
//
// An ancestor can ask the shepherd to pause its job. One byte each requests the pause, confirms it, and
// ends it.
type pauseListener struct{ listener *net.UnixListener }

// answer is the message to a descendant.
type answer struct {
	Command int
	Changes words // the changes that [Job.Open] has made to the environment
}

// conversationTime limits one conversation. The other side may be stopped.
const conversationTime = 2 * time.Second

func pauseListenerAddress(name string) *net.UnixAddr {
	return &net.UnixAddr{Net: "unix", Name: "@" + procfs.ShepherdName + "/" + name}
}

// openPauseListener returns nil if the host forbids such sockets. The job's processes then have only their
// environment.
func openPauseListener(name string) *pauseListener {
	listener, err := net.ListenUnix("unix", pauseListenerAddress(name))
	if err != nil {
		return nil
	}
	return &pauseListener{listener}
}

// serve answers as long as this process lives.
func (d *pauseListener) serve(a answer, pauses func(jobtree.OuterPause)) {
	for d != nil {
		c, err := d.listener.AcceptUnix()
		if err != nil {
			_ = d.listener.Close()
			return
		}
		switch peer := peerOf(c); {
		case descends(os.Getpid(), peer):
			go servePause(c, pauses)
			continue
		case descends(peer, os.Getpid()):
			_ = c.SetDeadline(time.Now().Add(conversationTime))
			_ = json.NewEncoder(c).Encode(a)
		}
		_ = c.Close()
	}
}

// servePause pauses the job for an outer one. The function pauses returns when the event is handled.
func servePause(c *net.UnixConn, pauses func(jobtree.OuterPause)) {
	defer c.Close()
	one := []byte{0}
	_, err := c.Read(one)
	if err != nil {
		return
	}
	pauses(jobtree.OuterPause{Begins: true})
	_, _ = c.Write(one)
	_, err = c.Read(one)
	pauses(jobtree.OuterPause{Killed: err != nil})
}

// pauseTime is how long an inner shepherd may take to pause its job.
const pauseTime = 250 * time.Millisecond

// requestPause makes the shepherd of an inner job pause that job until endPause. It returns nil if that fails.
func requestPause(pid int) *net.UnixConn {
	c := dialPauseListener(pid)
	if c == nil {
		return nil
	}
	_, _ = c.Write([]byte{0})
	_ = c.SetReadDeadline(time.Now().Add(pauseTime))
	_, err := c.Read([]byte{0})
	if err != nil {
		endPause(c)
		return nil
	}
	return c
}

func endPause(c *net.UnixConn) {
	_, _ = c.Write([]byte{0})
	_ = c.Close()
}

// askShepherd asks the pauseListener of one of our ancestors. If that fails, the answer is empty.
func askShepherd(pid int) (a answer) {
	c := dialPauseListener(pid)
	if c != nil {
		defer c.Close()
		_ = c.CloseWrite()
		_ = c.SetDeadline(time.Now().Add(conversationTime))
		_ = json.NewDecoder(io.LimitReader(c, maxOpening)).Decode(&a)
	}
	return a
}

// dialPauseListener connects to the pauseListener of a shepherd. It returns nil if that fails.
func dialPauseListener(pid int) *net.UnixConn {
	text, _ := os.ReadFile(procfs.Of(pid).Path("cmdline"))
	argv := words(text).list()
	if len(argv) == 0 {
		return nil
	}
	c, err := net.DialUnix("unix", nil, pauseListenerAddress(argv[len(argv)-1]))
	if err == nil && peerOf(c) != pid { // any process can take an abstract name
		_ = c.Close()
		return nil
	}
	return c
}

func descends(pid, from int) bool {
	for s := range ancestors(pid) {
		if int(s.PID) == from {
			return true
		}
	}
	return false
}

// peerOf returns the pid of the process at the other end, or 0.
func peerOf(c *net.UnixConn) (pid int) {
	if raw, err := c.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) {
			if peer, err := sockowner.Peer(int(fd)); err == nil {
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
			if err != nil {
				return
			}
			more := yield(s)
			if !more {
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

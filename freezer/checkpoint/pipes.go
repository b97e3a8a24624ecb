package checkpoint

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// A pipe or FIFO cannot be restored if a process outside the checkpoint has its other end. The
// job would see a false end of its input, or die of SIGPIPE. So such a job is refused before
// any of its processes is ended, unless the restart is to give it new streams. Only the
// standard streams are checked, because programs inherit other pipes without knowing it, for
// example from a build tool.

// pipeEnd is one end of a pipe or FIFO, which is identified by its inode.
type pipeEnd struct {
	dev, ino uint64
	write    bool
}

// pipeEnds returns the pipe ends that a process has open, each with its lowest descriptor.
func pipeEnds(pid int) map[pipeEnd]int {
	dir := "/proc/" + strconv.Itoa(pid)
	names, err := os.ReadDir(dir + "/fd")
	if err != nil {
		return nil // it has ended
	}
	ends := make(map[pipeEnd]int)
	for _, n := range names {
		var st unix.Stat_t
		if unix.Stat(dir+"/fd/"+n.Name(), &st) != nil || st.Mode&unix.S_IFMT != unix.S_IFIFO {
			continue
		}
		// The link's permissions show whether the descriptor can read or write (proc_pid_fd(5)).
		var link unix.Stat_t
		if unix.Lstat(dir+"/fd/"+n.Name(), &link) != nil {
			continue
		}
		fd, err := strconv.Atoi(n.Name())
		if err != nil {
			continue
		}
		for bit, write := range map[uint32]bool{unix.S_IRUSR: false, unix.S_IWUSR: true} {
			if link.Mode&bit != 0 {
				end := pipeEnd{st.Dev, st.Ino, write}
				if old, ok := ends[end]; !ok || fd < old {
					ends[end] = fd
				}
			}
		}
	}
	return ends
}

// outerPipes lists the members' standard streams that are pipes from or to processes outside
// the checkpoint. If reconnect is false, any such stream is an error. If it is true, such a
// stream is an error only if the job itself has both ends of the pipe open.
func outerPipes(all table, members []process, reconnect bool) ([]Stream, error) {
	inside := make(map[int]bool, len(members))
	type user struct{ pid, fd int }
	used := make(map[pipeEnd]user)
	ends := make(map[pipeEnd]bool) // open at any descriptor, not only at 0 to 2
	for _, p := range members {
		inside[p.pid] = true
		for end, fd := range pipeEnds(p.pid) {
			ends[end] = true
			if old, ok := used[end]; fd < len(streams) && (!ok || fd < old.fd) {
				used[end] = user{p.pid, fd}
			}
		}
	}
	if len(used) == 0 {
		return nil, nil
	}
	var found []Stream
	for pid, p := range all {
		if inside[pid] || !p.lives() {
			continue
		}
		for end := range pipeEnds(pid) {
			other := end
			other.write = !end.write
			u, ok := used[other]
			if !ok {
				continue
			}
			what := fmt.Sprintf("%s of process %d is a pipe %s %q, process %d, which is not in the checkpoint",
				streams[u.fd], u.pid, map[bool]string{true: "to", false: "from"}[other.write], nameOf(pid), pid)
			switch s := (Stream{FD: u.fd, Pipe: uint32(end.ino)}); {
			case !reconnect:
				return nil, fail(Env, syscall.EOPNOTSUPP, "%s, so a restart would break this pipe: %w", what, ErrPipe)
			case ends[end]:
				return nil, fail(Env, syscall.EOPNOTSUPP, "%s, and the job uses both of its ends: use a file instead, as with >>LOG 2>&1", what)
			case !slices.Contains(found, s):
				found = append(found, s)
			}
		}
	}
	return found, nil
}

// ErrPipe says what to do with a job that has a pipe from or to another process.
var ErrPipe = errors.New("use a file instead, as with >>LOG 2>&1")

// streams are the names of the descriptors 0, 1 and 2 in messages.
var streams = [...]string{"the standard input", "the standard output", "the standard error output"}

package checkpoint

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"golang.org/x/sys/unix"
)

// A pipe or FIFO cannot be restored if a process outside the checkpoint has its other end. The job
// would see a false end of its input, or die of SIGPIPE. So the checkpoint of such a job is refused,
// before it has ended any of the job's processes. There are three exceptions.
//
// The pipe of lockersh --log is saved as the file to which it leads: see logpipe.go.
//
// With Order.Reconnect, the standard streams may be such pipes, because the restart replaces them.
//
// Above descriptor 2, programs often inherit pipes that they never use, for example from a CI
// system. A pipe there is refused only if it probably carries the job's data (see
// outerPipe.carriesData). [Manifest.Advice] warns of the pipes that are accepted there.

// pipeEnd is one end of a pipe or FIFO, which is identified by its inode.
type pipeEnd struct {
	dev, ino uint64
	write    bool
}

// opposite returns the other end of the same pipe.
func (e pipeEnd) opposite() pipeEnd { return pipeEnd{e.dev, e.ino, !e.write} }

// pipeEnds returns the pipe ends that a process has open, each with its lowest descriptor.
func pipeEnds(pid int) map[pipeEnd]int {
	dir := procfs.Of(pid)
	fds, err := dir.FDs()
	if err != nil {
		return nil // it has ended
	}
	ends := make(map[pipeEnd]int)
	for _, fd := range fds {
		var st unix.Stat_t
		if unix.Stat(dir.FDPath(fd), &st) != nil || st.Mode&unix.S_IFMT != unix.S_IFIFO {
			continue
		}
		// The link's permissions show whether the descriptor can read or write (proc_pid_fd(5)).
		var link unix.Stat_t
		if unix.Lstat(dir.FDPath(fd), &link) != nil {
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

// outerPipe is a pipe end of the job whose opposite end is open outside the checkpoint.
type outerPipe struct {
	pipeEnd
	pid, fd  int    // fd is the job's lowest descriptor for this end, and pid the process that has it
	both     bool   // the job has the opposite end too
	peers    []int  // the outside processes that have the opposite end
	sharers  []int  // the outside processes that have the same end, except lockersh and its children
	accepted bool   // an earlier check has accepted this end
	log      string // the file of lockersh --log, if the pipe leads there
}

// isStandard reports whether the pipe is the job's standard input, output or error output.
func (p *outerPipe) isStandard() bool { return p.fd < len(streamNames) }

// carryOver merges into p what an earlier call of checkPipes found for the same pipe end.
func (p *outerPipe) carryOver(earlier *outerPipe) {
	p.accepted, p.log = true, earlier.log
	if len(p.peers) == 0 { // the peers have ended, but a restart breaks the pipe all the same
		p.peers = earlier.peers
	}
	// A temporary redirection must not change which stream a pipe counts as. Suppose that the job
	// is a shell, and is frozen while it runs "cmd >&2". Its stderr pipe is then also at descriptor
	// 1, and its stdout pipe has moved to 10 or above. For both pipes, the descriptor from the
	// earlier check is the right one.
	if earlier.isStandard() && (!p.isStandard() || p.fd < earlier.fd) {
		p.fd = earlier.fd
	}
}

// findOuterPipes returns the pipes between the job's processes (members) and other processes,
// ordered by descriptor. A pipe that an earlier check found is included as long as a member has it
// open, even if its outside processes have ended.
func findOuterPipes(all table, members []process, earlier []*outerPipe) (found []*outerPipe) {
	inside := make(map[int]bool, len(members))
	used := make(map[pipeEnd]*outerPipe)
	for _, p := range members {
		inside[p.pid] = true
		for end, fd := range pipeEnds(p.pid) {
			if old := used[end]; old == nil || fd < old.fd {
				used[end] = &outerPipe{pipeEnd: end, pid: p.pid, fd: fd}
			}
		}
	}
	if len(used) == 0 {
		return nil
	}
	for pid, p := range all {
		if inside[pid] || !p.lives() {
			continue
		}
		for end := range pipeEnds(pid) {
			if u := used[end]; u != nil && !isLockersh(pid) && !isLockersh(p.parent) {
				u.sharers = append(u.sharers, pid)
			}
			if u := used[end.opposite()]; u != nil && (!u.write || !watchesWork(pid)) {
				u.peers = append(u.peers, pid)
			}
		}
	}
	for _, e := range earlier {
		if u := used[e.pipeEnd]; u != nil {
			u.carryOver(e)
		}
	}
	for _, u := range used {
		if len(u.peers) > 0 {
			u.both = used[u.opposite()] != nil
			found = append(found, u)
		}
	}
	slices.SortFunc(found, func(a, b *outerPipe) int { return a.fd - b.fd })
	return found
}

// isLockersh reports whether a process runs lockersh or lockersh-checkpoint. These programs stay
// outside the checkpoint and have all descriptors of their job, but never use them.
func isLockersh(pid int) bool {
	program, _ := os.Readlink(fmt.Sprintf("/proc/%d/exe", pid))
	return strings.HasPrefix(filepath.Base(program), "lockersh")
}

// watchesWork reports whether a process may have the read end of a job's work pipe, which carries no data: see
// job.WorkPipe. Such a process reads no other pipe from the job.
func watchesWork(pid int) bool {
	return slices.Contains([]string{procfs.ShepherdName, procfs.RunnerName, procfs.KeeperName}, procfs.Of(pid).Argv0())
}

// carriesData guesses whether the job needs a pipe that is not one of its standard streams.
func (p *outerPipe) carriesData(all table) bool {
	if p.both { // as with make's jobserver; with both ends, the job cannot get EOF or SIGPIPE
		return false
	}
	if p.write {
		// Assume that a write end is unused: jobs often inherit one by accident, and a wrong guess fails
		// visibly, with SIGPIPE. But the only writer of a FIFO has probably opened it on purpose.
		return p.isNamed() && len(p.sharers) == 0
	}
	// The job has the read end, but may only have inherited it. For example, a CI runner writes
	// commands to its worker through a pipe, and the worker leaks the read end to the job. So
	// assume that the data is not for the job if an outside process only reads the pipe, and
	// descends from one of its writers.
	for _, reader := range p.sharers {
		if !slices.Contains(p.peers, reader) && slices.ContainsFunc(p.peers, func(writer int) bool { return all.descends(reader, writer) }) {
			return false
		}
	}
	return true
}

// isNamed reports whether the pipe is a FIFO that the job still has open. The job is running, so it
// may have reused the descriptor since findOuterPipes saw it.
func (p *outerPipe) isNamed() bool {
	path := fmt.Sprintf("/proc/%d/fd/%d", p.pid, p.fd)
	link, err := os.Readlink(path)
	var st unix.Stat_t
	return err == nil && !strings.HasPrefix(link, "pipe:") && unix.Stat(path, &st) == nil && st.Dev == p.dev && st.Ino == p.ino
}

// String describes the pipe in a message.
func (p *outerPipe) String() string {
	name, way := fmt.Sprintf("descriptor %d", p.fd), "from"
	if p.isStandard() {
		name = streamNames[p.fd]
	}
	if p.write {
		way = "to"
	}
	peer := slices.Min(p.peers)
	return fmt.Sprintf("%s of process %d is a pipe %s %q, process %d, which is not in the checkpoint", name, p.pid, way, procfs.Of(peer).Name(), peer)
}

// checkPipes returns the pipes between the job's processes (members) and outside processes, or an
// error if one of these pipes prevents the checkpoint. A standard stream may be such a pipe only if
// reconnect is true, and the job does not have both ends open. The argument earlier is the result
// of the previous check of this job, or nil.
func checkPipes(all table, members []process, reconnect bool, earlier []*outerPipe) ([]*outerPipe, error) {
	pipes := findOuterPipes(all, members, earlier)
	for _, p := range pipes {
		if p.log == "" {
			p.log = p.findLog()
		}
		switch {
		case p.log != "":
		case !p.isStandard():
			// Do not ask carriesData again about a pipe that an earlier check has accepted. Its
			// answer depends on outside processes, which may have ended since.
			if !p.accepted && p.carriesData(all) {
				return nil, fail(Env, syscall.EOPNOTSUPP, "%v, so a restart would break this pipe: use a file instead; if the job does not use the descriptor, start the job with %d<&-", p, p.fd)
			}
		case !reconnect:
			return nil, fail(Env, syscall.EOPNOTSUPP, "%v, so a restart would break this pipe: %w", p, ErrPipe)
		case p.both:
			return nil, fail(Env, syscall.EOPNOTSUPP, "%v, and the job uses both of its ends: use a file instead, as with >>LOG 2>&1", p)
		}
	}
	return pipes, nil
}

// recheckPipes calls checkPipes for the processes of a manifest. They must still be frozen, so
// that their descriptors are those in the images.
func recheckPipes(m *Manifest, reconnect bool, earlier []*outerPipe) ([]*outerPipe, error) {
	all, err := readTable()
	if err != nil {
		return nil, err
	}
	var members []process
	for _, saved := range m.Processes {
		if p, ok := all[saved.PID]; ok {
			members = append(members, p)
		}
	}
	return checkPipes(all, members, reconnect, earlier)
}

// splitPipes divides the result of checkPipes into the standard streams, which a restart replaces,
// and the other descriptors, whose pipes a restart breaks.
func splitPipes(pipes []*outerPipe) (replaced []Stream, broken []int) {
	for _, p := range pipes {
		switch {
		case p.log != "":
		case p.isStandard():
			replaced = append(replaced, Stream{FD: p.fd, Pipe: uint32(p.ino)})
		default:
			broken = append(broken, p.fd)
		}
	}
	return replaced, slices.Compact(broken)
}

// ErrPipe is wrapped by the error for a standard stream that is a pipe to an outside process,
// if Order.Reconnect is not set. Its text is the advice at the end of that error.
var ErrPipe = errors.New("use a file instead, as with >>LOG 2>&1")

// streamNames are the names of the descriptors 0, 1 and 2 in messages.
var streamNames = [...]string{"the standard input", "the standard output", "the standard error output"}

package call

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/exitcode"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/query"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/host/netfs"
	"github.com/lockerd/lockerd/transport"
)

// This file detects that the shell's ">FILE" has truncated the output of a job that --once then skips.

var errEmptied = errors.New("this call is skipped, but > has emptied its output file: run the job again without --once, and redirect inside the quoted command, or use >>")

// hasEmptiedOutput is for a call with --once that is skipped, or finds the lock busy. In "lockersh --once 10m -- dump >FILE",
// the caller's shell has already truncated the file that another call may have written.
//
// A call does not fail with --log. Nor does it fail if the file is local, and the other run was on another host. The
// answer to a skipped request names that run's owner, and lockersh then asks for the owner's host.
func (s *Call) hasEmptiedOutput(err error) bool {
	hasNotRun := exitcode.IsSkipped(err) || errors.As(err, new(exitcode.Busy))
	writesOutput := s.Opt.LogPath == "" && !s.Opt.Stdio
	return s.Request.Once > 0 && hasNotRun && writesOutput && outputWasEmptied() && !s.isOutOfRunsReach(err)
}

// isOutOfRunsReach reports whether the run that is in the way of this call cannot have written our output file. In doubt, it can.
//
// These cases are in doubt:
//
//   - The file system is of an unknown kind, or is a volume of a container, or this host exports directories by NFS.
//   - The cluster cannot name the run's host, for example because ten later jobs have had the lock.
func (s *Call) isOutOfRunsReach(err error) bool {
	l := s.Outcome.asker
	if l == nil || !netfs.IsPrivate(unix.Stdout) {
		return false
	}
	ctx, cancel := context.WithTimeout(context.Background(), query.ExplainTime)
	defer cancel()
	why, unanswered := l.Why(ctx, s.Request.Locks[0])
	if unanswered != nil {
		return false
	}
	hosts := hostsOfHolders(why)
	if exitcode.IsSkipped(err) {
		hosts = hostsOfOwner(why, transport.ToUTF8(l.WaitedFor()))
	}
	return len(hosts) > 0 && !slices.Contains(hosts, "") && !slices.Contains(hosts, transport.ToUTF8(locker.FQDN()))
}

// hostsOfHolders returns nil if the answer lacks some holders.
func hostsOfHolders(why api.Why) (hosts []string) {
	if why.Holds > len(why.Holders) {
		return nil
	}
	for _, h := range why.Holders {
		hosts = append(hosts, namesOfHost(h)...)
	}
	return hosts
}

// hostsOfOwner covers the owner's hold, and its ended runs.
func hostsOfOwner(why api.Why, owner string) (hosts []string) {
	for _, h := range why.Holders {
		if h.Owner == owner {
			hosts = append(hosts, namesOfHost(h)...)
		}
	}
	for _, r := range why.Runs {
		if r.Owner == owner {
			hosts = append(hosts, r.Host)
		}
	}
	return hosts
}

// namesOfHost includes the host around a container.
func namesOfHost(h api.Holder) []string { return []string{h.Host, cmp.Or(h.On, h.Host)} }

// leaveSchedule prepares the report of errEmptied. The cluster ignores the failure of a call that it would skip, and
// any success closes that of a spare. So the report comes from a plain call of the same job.
func (s *Call) leaveSchedule() {
	o := &s.Request
	o.Job.Name, o.Job.Attended = cmp.Or(o.Job.Name, o.Locks[0]), false
	o.Once, o.Retry, o.Standby = 0, false, false
	s.Outcome.asker = nil
}

// outputWasEmptied reports whether the standard output looks like that of ">FILE" for an older file. A file that also takes the
// standard error is a log. The size of the file says nothing, because the other call may still be writing.
func outputWasEmptied() bool {
	var out, errs unix.Stat_t
	outErr, errsErr := unix.Fstat(unix.Stdout, &out), unix.Fstat(unix.Stderr, &errs)
	isLog := out.Dev == errs.Dev && out.Ino == errs.Ino
	if outErr != nil || errsErr != nil || isLog || out.Mode&unix.S_IFMT != unix.S_IFREG || out.Nlink == 0 {
		return false
	}
	// A new file gets both times at once, and a truncation changes only one. Unlike a time of birth, NFS has these too.
	if out.Atim == out.Mtim {
		return false
	}
	flags, err := unix.FcntlInt(uintptr(unix.Stdout), unix.F_GETFL, 0)
	if err != nil || flags&(unix.O_ACCMODE|unix.O_APPEND) != unix.O_WRONLY {
		return false
	}
	offset, err := unix.Seek(unix.Stdout, 0, io.SeekCurrent)
	return err == nil && offset == 0
}

package command

import (
	"fmt"

	"github.com/lockerd/lockerd/cmd/internal/handoff"
	"github.com/lockerd/lockerd/cmd/internal/nothread"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/call"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/jobfiles"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/outlet"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/work"
	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/holding/keep"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/transport"
)

// This file has the messages that the user sees while the command runs, such as for a lost lock or a pause.
//
// The user learns in these ways of work that a command has left behind:
//
//   - On a terminal or with --verbose, lockersh names it in one line. Otherwise it prints nothing, so cron sends no mail.
//   - A later call that waits for the lock, or finds it busy, names the work, also with -n. So does lockctl why.
//   - After 30 s, lockctl jobs --check reports the hold.
//
// With --exec, lockersh prints no line about the work of its own command.
//
// A script that ends with wait causes neither a line nor an alarm.

// lossText describes a loss. A guest whose parent is a job has no reservation that could be named.
func lossText(loss locker.Loss) string {
	if loss.GivesWay() {
		return "giving way, because " + givingWayTo(loss)
	}
	if loss.Cause == locker.CauseUnreserved && loss.By == "" {
		return "the job that this command belongs to has ended"
	}
	if loss.Cause == locker.CauseUnknown {
		return loss.Cause + " to the cluster, as after a restore or a long time without contact"
	}
	return fmt.Sprint(loss)
}

var remedies = map[handoff.Kind]string{
	handoff.Docker:     "use --docker, and call docker without sudo, -H or --context",
	handoff.DockerExec: "use --docker, and docker run in place of docker exec",
	handoff.Podman:     "call podman without --remote and CONTAINER_HOST, or use --docker and the docker command",
	handoff.Bazel:      "call bazel with --batch",
	handoff.Gradle:     "call gradle with --no-daemon",
	handoff.SSH:        "use --guests, and run the remote command under lockersh --ticket",
	handoff.Kubernetes: "use --guests, and run the pod's command under lockersh --ticket",
}

// tellOfJob prints the holder's news of a job that runs below a shepherd. names is from query.HeldNames.
func tellOfJob(t holder.Tell, names string, l *locker.Locker, j *work.Job) {
	say := func(format string, args ...any) { fmt.Fprintf(outlet.Stderr(), "lockersh: "+format+"\n", args...) }
	const unrenewed = "because the lease of %s was almost over; no server had renewed it in time, or lockersh had been stopped"
	switch t.News {
	case holder.LockLost:
		say("lost the lock %s: %v; ending the command", names, lossText(locker.Loss(t.Loss)))
	case holder.LeaseKilled:
		say("the command was killed, "+unrenewed, names)
	case holder.LeaseOver:
		say("the command had to end, "+unrenewed, names)
	case holder.NotSavedInTime:
		say("the command was not saved in time to give way on the lock %s; ending it", names)
	case holder.RestKeepsLock:
		if rest := j.ForDriver().Running(); rest != "" {
			say("the command was killed or cancelled; the lock %s lasts until the end of %s; --kill-rest would end such processes, and so does %s%s",
				names, rest, breakCommand(l), beyondControl(j))
		}
	case holder.WorkKeepsLock:
		if rest := j.ForDriver().Running(); rest != "" {
			say("the command has ended, but the lock %s lasts until the end of %s; to let a server go, start it with setsid, or give --no-wait-all", names, rest)
		}
	case holder.RestSurvives:
		if rest := j.ForDriver().Running(); rest != "" {
			say("cannot end %s, even with SIGKILL; the lock %s stays held meanwhile", rest, names)
		}
	case holder.ContainersKeepLock:
		say("the lock %s lasts until the end of %s%s", names, keep.ListNames(t.Containers.Running), containerAdvice(t.Containers, l))
	case holder.WorkAbandoned:
		if c := j.Abandoned(); c != nil {
			say("the job was cut short while %s ran, whose work may go on without the lock %s; %s", c.Name, names, remedies[c.Kind])
		}
	case holder.WorkSurvives:
		say("cannot end %s, even with SIGKILL; the next holder of %s may run beside it", j.ForDriver().Running(), names)
	case holder.DaemonSurvives:
		if daemons := j.Outliving(); len(daemons) > 0 {
			say("may not signal the job's daemon %s; it keeps no lock, so the next holder of %s may run beside it", keep.ListNames(daemons), names)
		}
	case holder.EndedInPause:
		say("the job has ended during its pause")
	case holder.SavedToDisk:
		say("the command was saved to disk, and the lock %s is kept for it: see lockctl locks", names)
	case holder.FlushFailed:
		say("%s", jobfiles.FlushFailure(t.Err))
	case holder.WritesPending:
		say("%s", jobfiles.WritesPending)
	case holder.ReleaseFailed:
		call.ReportUnreleased(names, t.Patience, t.Err)
	}
}

// containerAdvice says what to do about containers that keep the lock.
func containerAdvice(c holder.Containers, l *locker.Locker) string {
	trouble := transport.Printable(c.Trouble)
	switch {
	case c.Outside && trouble != "":
		return "; " + trouble + "; when that work has ended, run " + breakNowCommand(l)
	case c.Outside:
		return ", and then comes free by itself; without --docker, lockersh stops no container"
	case trouble != "":
		return "; " + trouble + "; repair that, or use " + breakNowCommand(l)
	}
	return ""
}

// beyondControl qualifies advice to end a job's processes.
func beyondControl(j *work.Job) string {
	if client := j.FollowedClient(); client != "" {
		return "; but neither ends the work of " + client + " in a container, which keeps the lock too"
	}
	name := j.Job.PinnedBy()
	if name == "" {
		return ""
	}
	return "; but lockersh has no control of " + transport.Printable(name) + ", so root may have to end it"
}

// announceAttempt says why lockersh asks for the lock again.
func (s commandCall) announceAttempt(v holder.Verdict) {
	s.Outcome.GaveWay = v.Reason == holder.GaveWay && s.Restores()
	switch v.Reason {
	case holder.ShortOfTasks:
		s.Notice("giving the lock %s back, and asking again until the job can start: %s", s.ShownNames(), nothread.Advice)
	case holder.CannotRestore:
		s.Notice("leaving the lock %s to other hosts for %v", s.ShownNames(), v.Pause)
	case holder.GaveWay:
		s.Notice("the command has given way, and waits for the lock %s again", s.ShownNames())
	}
}

// reportPause says that the job has paused at its deadline, or goes on.
func (s commandCall) reportPause(j *work.Job, paused bool) {
	if !paused {
		s.Notice("the job still has the lock %s, and goes on", s.ShownNames())
		return
	}
	if pin := j.Unpaused(); pin != "" {
		s.Notice("no contact with the cluster; the job of the lock %s may work on in part, because lockersh has no control of %s; any other process of it waits for the cluster", s.ShownNames(), transport.Printable(pin))
		return
	}
	s.Notice("no contact with the cluster; the job is paused until it is known whether it still has the lock %s; TERM or Ctrl-C ends it", s.ShownNames())
}

// breakNowCommand returns the command that frees this job's lock without evidence of its end.
func breakNowCommand(l *locker.Locker) string {
	return explain.BreakNowCommand(l.Fence(), transport.ToUTF8(l.LockName()))
}

// breakCommand returns the command that ends this job, and no other.
func breakCommand(l *locker.Locker) string {
	return explain.BreakCommand(l.Fence(), transport.ToUTF8(l.LockName()))
}

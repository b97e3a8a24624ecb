package command

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"runtime"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/cmd/internal/holdref"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/exitcode"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/jobfiles"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/options"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/outlet"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/takeover"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/work"
	"github.com/lockerd/lockerd/internal/holding/batch"
	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/holding/keep"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/host/atomicfile"
	"github.com/lockerd/lockerd/internal/job"
	"github.com/lockerd/lockerd/internal/rules/fact"
	"github.com/lockerd/lockerd/internal/rules/jsonname"
	"github.com/lockerd/lockerd/transport"
)

// This file holds the lock for a job that lockctl restart has restored from a checkpoint on this host.

// KeepMoved is the main function for a job of lockctl restart: see batch.MovedOption.
func KeepMoved(text string) int {
	var m batch.Moved
	err := json.Unmarshal([]byte(text), &m)
	if err != nil {
		return exitcode.Failed(exitcode.Usage, fmt.Errorf("%s is only for a lockerd of the same release: %w", batch.MovedOption, err))
	}
	success, err := options.ParseStatuses(m.Success)
	if err != nil {
		return exitcode.Failed(exitcode.Usage, fmt.Errorf("the checkpoint has an invalid --success-status: %w", err))
	}
	unix.CloseOnExec(batch.MovedLockershFD)
	j, notice := new(work.Job), cmp.Or(m.Notice, options.NoticeDefault)
	signals := make(chan os.Signal)
	go func(all <-chan os.Signal) { // as long as this process lives
		for sig := range all {
			if sig == syscall.SIGTERM && !j.Paused.Load() {
				sig = batch.MovedTerm
			}
			signals <- sig
		}
	}(job.Notify())
	// The rest of a job that is cut short is killed, as with --checkpointable. That also covers a job
	// that is restored, but does not run yet.
	j.Job, err = job.Start(job.Options{
		Path: m.Path, Argv: m.Argv, Signals: signals, Shepherd: true, Grace: holder.GraceWithin(notice), Rest: job.KillRest, Pause: j.Paused.Store,
	})
	if err != nil {
		return exitcode.Failed(job.StartCode(err), err)
	}
	outlet.NeverBlock()
	exit, err := adoptMoved(j, jsonname.Decode(m.Socket), notice, success)
	if err != nil {
		// The hold stays as it is. If the job has not run, the end of the shepherd suspends it again.
		defer j.Close()
		return j.Wait().Code
	}
	code := exit.Status
	// The command writes the status, unless it was killed with the job.
	status := jsonname.Decode(m.Status)
	_, err = os.Lstat(status)
	if code == exitcode.Lost || err != nil {
		_ = atomicfile.Write(status, fmt.Appendln(nil, code), 0o644)
	}
	return code
}

// adoptMoved waits until the job runs, takes its hold over, and keeps it to the end.
func adoptMoved(j *work.Job, socket string, notice time.Duration, success holder.Statuses) (holder.Exit, error) {
	command := os.NewFile(batch.MovedLockershFD, "command")
	go func() { // the shepherd has a copy of the command's end, so no end of file comes by itself
		<-j.Ended()
		_ = unix.Shutdown(batch.MovedLockershFD, unix.SHUT_RD)
		runtime.KeepAlive(command)
	}()
	var h batch.MovedHold
	err := json.NewDecoder(command).Decode(&h)
	if err != nil {
		return holder.Exit{}, err
	}
	terms := holder.MovedTerms(h.Failover, notice)
	terms.Success = success
	w := &takeover.State{TakeoverState: work.TakeoverState{
		Ref:   holdref.Ref{User: transport.ToUTF8(jsonname.Decode(h.Owner)), Hosts: []string{transport.ToUTF8(socket)}, Fence: h.Fence},
		Terms: terms, PID: j.PID(), Since: locker.Clock(), Limit: locker.NoLimit, Notice: holder.Notice(terms.Grace),
	}}
	for _, name := range h.Locks {
		w.Locks = append(w.Locks, transport.ToUTF8(jsonname.Decode(name)))
	}
	earlier := fact.Facts{}.OrTexts(fact.Texts{PinnedBy: jsonname.Decode(h.PinnedBy)})
	w.Writes.Path = cmp.Or(jsonname.Decode(h.WritesTo), earlier.PinPath()) // a pin by writes lasts as long as the job
	adoption := w.Open()                                                   // this ignores the files of this host, which may name another cluster
	prepareTakeover := func() { j.PrepareTakeover(w.Encode()) }
	return adoption.RunMoved(context.Background(), j.ForDriver(), prepareTakeover, func(l *locker.Locker) keep.Frontend {
		front := jobFrontend(l, j, &takeover.LostHook{}, jobfiles.Set{})
		front.Signals, front.Deliver = notifyCancels(), w.StartCourier
		return front
	})
}

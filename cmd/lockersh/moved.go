package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/cmd/internal/holdref"
	"github.com/lockerd/lockerd/internal/atomicfile"
	"github.com/lockerd/lockerd/internal/batch"
	"github.com/lockerd/lockerd/internal/jsonname"
	"github.com/lockerd/lockerd/job"
	"github.com/lockerd/lockerd/transport"
)

// keepMoved is the main function for a job of lockctl restart: see batch.MovedOption.
func keepMoved(text string) int {
	var m batch.Moved
	err := json.Unmarshal([]byte(text), &m)
	if err != nil {
		return failed(exitUsage, fmt.Errorf("%s is only for a lockerd of the same release: %w", batch.MovedOption, err))
	}
	unix.CloseOnExec(batch.MovedLockershFD)
	r := &lockedJob{patience: releaseTime, grace: graceDefault, lostSignal: syscall.SIGTERM}
	if m.Notice != 0 {
		r.grace = max(0, m.Notice-killTime)
	}
	signals := make(chan os.Signal)
	go func(all <-chan os.Signal) { // as long as this process lives
		for sig := range all {
			if sig == syscall.SIGTERM && !r.paused.Load() {
				sig = batch.MovedTerm
			}
			signals <- sig
		}
	}(job.Notify())
	// The rest of a job that is cut short is killed, as with --checkpointable. That also covers a job
	// that is restored, but does not run yet.
	r.job, err = job.Start(job.Options{
		Path: m.Path, Argv: m.Argv, Signals: signals, Shepherd: true, Grace: r.grace, Rest: job.KillRest, Pause: r.paused.Store,
	})
	if err != nil {
		return failed(job.StartCode(err), err)
	}
	hasJob.Store(true)
	err = r.adoptMoved(jsonname.Decode(m.Socket))
	if err != nil {
		// The hold stays as it is. If the job has not run, the end of the shepherd suspends it again.
		defer r.job.Close()
		return r.job.Wait().Code
	}
	defer func() { _ = r.anchor.Close() }()
	r.cancels = notifyCancels()
	code := r.keep().Code
	// The command writes the status, unless it was killed with the job.
	status := jsonname.Decode(m.Status)
	_, err = os.Lstat(status)
	if code == exitLost || err != nil {
		_ = atomicfile.Write(status, fmt.Appendln(nil, code), 0o644)
	}
	return code
}

// adoptMoved waits until the job runs, and takes its hold over.
func (r *lockedJob) adoptMoved(socket string) error {
	command := os.NewFile(batch.MovedLockershFD, "command")
	go func() { // the shepherd has a copy of the command's end, so no end of file comes by itself
		<-r.job.Ended()
		_ = unix.Shutdown(batch.MovedLockershFD, unix.SHUT_RD)
		runtime.KeepAlive(command)
	}()
	var h batch.MovedHold
	err := json.NewDecoder(command).Decode(&h)
	if err != nil {
		return err
	}
	k := &keptLock{
		Ref: holdref.Ref{User: transport.ToUTF8(jsonname.Decode(h.Owner)), Hosts: []string{transport.ToUTF8(socket)}, Fence: h.Fence},
		PID: r.job.PID(), Since: client.Clock(), Limit: client.NoLimit, Failover: h.Failover, Notice: r.grace + killTime,
		LostSignal: r.lostSignal,
	}
	for _, name := range h.Locks {
		k.Locks = append(k.Locks, transport.ToUTF8(jsonname.Decode(name)))
	}
	k.PinConfig() // the files of this host may name another cluster
	// The hold is pinned until our first renewal. The answer to that may be lost, so the deadline comes first.
	o, grant := k.hold(r.job)
	if k.Failover > 0 {
		o.Hooks.Renewed(k.Since + k.Failover)
	}
	r.job.Bequeath(k.encode())
	r.lock, err = client.Adopt(o, grant)
	if err != nil {
		return err
	}
	r.anchor = takeAnchor(context.Background(), r.lock)
	return nil
}

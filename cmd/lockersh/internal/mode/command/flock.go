package command

import (
	"context"
	"os"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/outlet"
	"github.com/lockerd/lockerd/internal/job"
)

// This file has what dflock does differently while its command runs.

// After a signal, dflock waits for commandLag whether the command has got it too, and ends. If so, dflock has
// releaseLag to release the lock, so that the caller's next command finds it free. Otherwise the shepherd does that later.
const (
	commandLag = 200 * time.Millisecond
	releaseLag = 2 * time.Second
)

// diesAtSignals reports whether a signal ends this process, and does not reach the command. The first process of
// a container passes signals on, because its end would kill the command.
func (s commandCall) diesAtSignals() bool { return s.File != nil && os.Getpid() != 1 }

// dieAtSignal returns the function for the end of the attempt, which does not return after a signal.
func (a *attempt) dieAtSignal() (end func()) {
	ending, survived := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(survived)
		var sig os.Signal
		select {
		case sig = <-a.signals:
		case <-ending:
			return
		}
		var patience time.Duration
		select {
		case <-a.work.Done():
			patience = releaseLag
		case <-time.After(commandLag):
		}
		select {
		case <-ending:
		case <-time.After(patience):
		}
		outlet.FlushMessages()
		job.Die(sig.(syscall.Signal))
	}()
	return func() {
		close(ending)
		<-survived
	}
}

// closeFileAfterCommand is a background task, so the kernel's lock ends before the release.
func (a *attempt) closeFileAfterCommand(ctx context.Context) {
	select {
	case <-a.work.Ended():
	case <-ctx.Done():
	}
	a.File.Close()
}

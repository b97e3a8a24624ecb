package client

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/pidprobe"
)

const (
	// directRetry is the pause after a host has not answered.
	directRetry = time.Second
	// directCheck is how often a pidstatd must show that it still answers. While it reports only
	// deaths, a silent one looks like one whose processes live.
	directCheck = 5 * time.Second
)

// directWatch watches processes without the cluster: on this host, and through pidstatds.
type directWatch struct {
	probe *pidprobe.Client
	hosts sync.Map // a *directHost for each name
}

// directHost shares the result of a question among the processes of a host. So a host without a pidstatd
// gets one question at a time, however many of its processes are awaited.
type directHost struct {
	mu    sync.Mutex
	asked time.Time
	err   error
}

// watch reports on a process until it has ended, or ctx has.
func (d *directWatch) watch(ctx context.Context, p Process, tell func(ProcessStatus)) {
	for ctx.Err() == nil {
		verdict, err := d.ask(ctx, p, 0)
		if err == nil && verdict != pidprobe.Dead {
			err = d.await(ctx, p, verdict, tell)
		}
		if err == nil {
			tell(ProcessStatus{Verdict: pidprobe.Dead})
			return
		}
		tell(ProcessStatus{Doubt: err})
		_ = ctxtime.Sleep(ctx, directRetry) // the loop checks ctx
	}
}

// await returns nil when the process has ended. Meanwhile it reports whether the host still answers.
func (d *directWatch) await(ctx context.Context, p Process, first pidprobe.Verdict, tell func(ProcessStatus)) error {
	answered := ProcessStatus{Verdict: first}
	if first == pidprobe.Unknown {
		answered.Doubt = fmt.Errorf("%s cannot tell whether the process lives: it may be hidden from other users", p.Host)
	}
	tell(answered)
	ctx, cancel := context.WithCancel(ctx)
	var checker sync.WaitGroup
	defer checker.Wait()
	defer cancel()
	checker.Go(func() {
		for !d.probe.Local(p.Host) && ctx.Err() == nil {
			_, err := d.ask(ctx, p, directCheck)
			if err != nil {
				tell(ProcessStatus{Doubt: err})
			} else {
				tell(answered)
			}
			_ = ctxtime.Sleep(ctx, directCheck) // the loop checks ctx
		}
	})
	return d.probe.AwaitDeath(ctx, p.Host, p.PID)
}

// ask asks about a process. If its host has just failed, or was asked within the time fresh, ask only
// repeats the error of that question.
func (d *directWatch) ask(ctx context.Context, p Process, fresh time.Duration) (pidprobe.Verdict, error) {
	shared, _ := d.hosts.LoadOrStore(p.Host, new(directHost))
	h := shared.(*directHost)
	h.mu.Lock()
	defer h.mu.Unlock()
	if age := time.Since(h.asked); age < fresh || h.err != nil && age < directRetry {
		return pidprobe.Unknown, h.err
	}
	verdict, err := d.probe.Exists(ctx, p.Host, p.PID)
	if errors.Is(err, pidprobe.ErrNoAnswer) {
		err = fmt.Errorf("%w: start lockerd or pidstatd there", err)
	}
	if ctx.Err() == nil {
		h.asked, h.err = time.Now(), err
	}
	return verdict, err
}

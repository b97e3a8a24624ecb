package stdio

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/call"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/exitcode"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/query"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// This file keeps the calls of a Node program in their order. A call that follows others for the same lock is "behind".
// It asks the cluster only after the line turnLine, which the client sends when the earlier calls are queued or answered.

const (
	turnLine = "turn"
	// turnPatience is how long a call waits for its turn before it finds out whether any server answers.
	turnPatience = 5 * time.Second
	// turnStep is how much younger a call may become for each call before it. The cluster dates a request by its arrival
	// and its age, so different delays could otherwise swap two calls for --newest. After an outage, the age still counts.
	turnStep = time.Second
)

// readTurn reads turnLine, which is the first line of the input unless the caller gives up before.
func (in *input) readTurn(r *bufio.Reader) {
	line, _ := r.Peek(len(turnLine) + 1) // after an error, it is too short
	if string(line) == turnLine+"\n" {
		_, _ = r.Discard(len(line)) // these bytes are in the buffer
		call.Offer(in.turn, struct{}{})
	}
}

// awaitTurn takes its time from --timeout, but allows for query.ShortestWait, so that a short time still gets a free lock.
func (s stdioCall) awaitTurn() (code int, err error) {
	if s.session.behind == 0 {
		return 0, nil
	}
	c := s.joinCaller()
	l, err := client.New(s.Request)
	if err != nil {
		return exitcode.Usage, exitcode.Misuse{Err: err}
	}
	began, limit := time.Now(), s.Request.WaitLimit
	var timeout <-chan time.Time
	if limit > 0 {
		timeout = time.After(max(limit, query.ShortestWait))
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	outage := make(chan error, 1)
	go func() { outage <- awaitOutage(ctx, l) }()
	select {
	case <-c.in.turn:
	case <-c.in.ended:
		s.noteCallersEnd()
		return exitcode.Cancelled, exitcode.ErrInputEnded
	case err := <-outage:
		return exitcode.Of(err), err
	case <-timeout:
		return s.missTurn(l)
	}
	now := time.Now()
	if limit > 0 {
		s.Request.WaitLimit, s.WaitBegan = max(limit-now.Sub(began), min(limit, query.OwnerTime)), now
	}
	age := now.Sub(s.Request.Job.Began)
	s.Request.Job.Began = s.Request.Job.Began.Add(min(age, time.Duration(c.behind)*turnStep))
	return 0, nil
}

// awaitOutage returns when the call's own attempts to reach a server have failed. Otherwise each call of a burst
// would begin these attempts only after the call before it has given up.
func awaitOutage(ctx context.Context, l *client.Locker) error {
	for ctxtime.Sleep(ctx, turnPatience) == nil {
		_, err := l.Owner(ctx)
		if errors.Is(err, client.ErrNoServer) {
			return err
		}
	}
	return ctx.Err()
}

// missTurn ends a call whose time is over before its turn. It reports a busy lock only if a server answers.
func (s stdioCall) missTurn(l *client.Locker) (code int, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), call.FailureReportTime)
	defer cancel()
	_, err = l.Owner(ctx)
	if err != nil && !errors.Is(err, client.ErrRefused) {
		return exitcode.TempFail, exitcode.Unanswered(client.ErrTimeout)
	}
	_ = l.ReportFailure(ctx, exitcode.TempFail, "its time limit has ended the wait") // the caller gets the error itself
	return s.Opt.BusyStatus, exitcode.Busy{Err: fmt.Errorf("%w: earlier calls of this program for the same lock are still on their way", client.ErrTimeout)}
}

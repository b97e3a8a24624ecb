package locker

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/lockerd/lockerd/transport"
)

const (
	// cancelAnswer is how long the client waits for the answer to CANCEL. A much later answer would
	// prove nothing: after 750 ms, a server answers even if the cluster has not undone the request.
	cancelAnswer = 500 * time.Millisecond

	// cancelTime is how long a failed Lock then tries to withdraw its request over new connections.
	// After that, the withdrawal goes on in the background.
	cancelTime = time.Second
)

// timeoutStatus is the status of a run that gives up at its time limit, as in transport.TimeoutSetting.
const timeoutStatus = 75

// noteUnanswered is called when we leave a server without a final answer. The server may still have
// our request queued, or may have granted it, so noteUnanswered sets needsWithdrawal. It does not
// do so in two cases:
//   - The caller chose the request id. Other processes may be using the same request.
//   - The server runs IPC::Locker. It has no request ids, so we cannot name the request. (If the
//     caller of Lock gives up, such a server still gets a plain UNLOCK: see withdraw.)
func (a *attempt) noteUnanswered(c *conn) {
	a.needsWithdrawal = a.needsWithdrawal || a.ownID && c.proto != 1
	if !a.ownID {
		a.strayCopies++
	}
	a.ties.Renew(time.Now())
}

// withdraw makes sure that the request gets no lock after its caller has given up, even if the
// grant has been sent already. If the server does not confirm this, withdraw sets
// needsWithdrawal.
func (a *attempt) withdraw(c *conn) {
	confirmed := c.proto != 1 && a.cancel(c)
	// If the caller chose the request's id, another process may hold the lock under the same
	// id. So do not withdraw such a request over a new connection. A server of IPC::Locker has
	// neither request ids nor CANCEL. There the request is always withdrawn over a new
	// connection, with a plain UNLOCK.
	a.needsWithdrawal = a.needsWithdrawal || !confirmed && (a.ownID || c.proto == 1)
}

// withdrawByNewConn withdraws the request over a new connection. If a server that we lost has
// granted the request meanwhile, this also releases the lock. A failure goes first, because the
// withdrawal takes back the cluster's own note of a lost waiter.
func (a *attempt) withdrawByNewConn() {
	ctx, cancel := context.WithTimeout(context.Background(), cancelTime)
	defer cancel()
	// A server of IPC::Locker forgets a waiter when its connection ends, but keeps a lock that
	// it has granted. So release the lock over another connection.
	q := a.newRequest(transport.VerbUnlock)
	q.ID, q.Exit.NotRun = a.id, a.opts.statesCall() // a plain release would close the earlier deaths of its job
	requests := []transport.Request{q}
	switch f := a.failure(); {
	case f == nil:
	case f.Status == 0:
		a.noteAway(ctx, f.Reason)
	default:
		requests = []transport.Request{*a.asFailure(f.Status, f.Reason), q}
	}
	err := a.tryEachOnce(ctx, connect, func(c *conn) error {
		defer c.close()
		return c.confirmAll(ctx, requests)
	})
	if err != nil && !errors.Is(err, ErrRefused) && a.ownID {
		a.settle(requests...)
	}
}

// isRun reports whether the cluster keeps the result of the request.
func (a *attempt) isRun() bool {
	o := &a.opts
	isNamedCommand := o.Job.Name != "" && o.Command != ""
	return o.Record || o.Once > 0 || o.Job.Reports || isNamedCommand
}

// hasTimedOut reports whether the request is a run whose time limit has passed.
func (a *attempt) hasTimedOut() bool {
	return a.isRun() && !a.until.IsZero() && !time.Now().Before(a.until)
}

// failure returns what the withdrawal must carry, or nil if the call has not failed.
func (a *attempt) failure() *Failure {
	if a.hasTimedOut() {
		return errTimedOut
	}
	f, _ := errors.AsType[*Failure](a.cause())
	return f
}

// cancel sends CANCEL on the request's own connection, and reports whether the server has
// confirmed it. A grant that was already on its way arrives before the confirmation.
func (a *attempt) cancel(c *conn) bool {
	request := "CANCEL\n\n"
	switch f := a.failure(); {
	case f == nil:
	case f.Err == ErrTimeout:
		request = transport.TimeoutSetting + request
	case f.Status != 0: // the call has failed, but not by a timeout
		request = fmt.Sprintf("exit %d\nreason %s\n%s", f.Status, f.Reason, request)
	case a.ownID:
		request = fmt.Sprintf("away 1\nreason %s\n%s", f.Reason, request)
		a.away = append(a.away, a.id)
	}
	ctx, cancel := context.WithTimeout(context.Background(), cancelAnswer)
	defer cancel()
	if c.send([]byte(request)) != nil {
		return false
	}
	for {
		st, err := c.status(ctx, nil)
		if err != nil {
			return false
		}
		if !st.Locked {
			return st.Fault == nil || !errors.Is(fromFault(st.Fault), errAgain)
		}
	}
}

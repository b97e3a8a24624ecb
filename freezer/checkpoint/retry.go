package checkpoint

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"time"
)

// CRIU cannot stop a process that sleeps in the kernel, for example while it waits for a slow disk.
// CRIU can also time out because CRIU itself waits for that disk: the timeout is an alarm(2) (see
// collect_pstree in CRIU's seize.c). Both causes are usually temporary, so we try again.
//
// Several short attempts are better than one long one. Suppose that the sleeping process waits for
// another process of the job, which CRIU has already stopped. Neither can go on until CRIU gives
// up, so a longer timeout would not help.
const (
	stopAttempts = 6
	attemptPause = time.Second
)

// retry calls attempt, and calls it again if the processes did not stop in time. An order with
// a Timeout gets only one attempt.
func (o *Order) retry(ctx context.Context, attempt func() (*Report, error)) (*Report, error) {
	first, _ := readProcess(o.Target.id) // zero if the target is a group or session without a leader
	for n := 1; ; n++ {
		r, err := attempt()
		if !didNotStop(err) || o.Timeout != 0 || n == stopAttempts {
			return r, err
		}
		select {
		case <-time.After(attemptPause):
		case <-ctx.Done():
			return nil, classify(context.Cause(ctx), fmt.Sprintf("checkpoint %v", o.Target))
		}
		if now, _ := readProcess(o.Target.id); now.start != first.start { // the pid may belong to another process now
			return nil, err
		}
	}
}

// didNotStop reports whether CRIU gave up waiting for the processes to stop. Such an error has
// CRIU's log in Error.Log. Other timeouts, such as one of Order.Writer, have no Log.
func didNotStop(err error) bool {
	var e *Error
	return errors.As(err, &e) && e.Errno == syscall.ETIMEDOUT && e.Log != nil
}

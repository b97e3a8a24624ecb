package takeover

import (
	"context"
	"encoding/json"
	"fmt"
	"strconv"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/exitcode"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/outlet"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/work"
	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/job"
)

// This file has the courier, a background process that retries a release with the job's exit status after lockersh has exited.

// CourierName is the process name of the courier.
const CourierName = "lockersh-courier"

// courierOrder is what a courier gets from lockersh, the shepherd or the keeper.
type courierOrder struct {
	Hold    work.TakeoverState
	Release holder.Release
}

// StartCourier carries holder.Deliver out.
func (w *State) StartCourier(r holder.Release) {
	if w.Fence == 0 { // a server of IPC::Locker records no status
		return
	}
	order, _ := json.Marshal(courierOrder{w.TakeoverState, r}) // cannot fail for these types
	courier, err := job.Detach(CourierName)
	if err == nil {
		err = job.Send(courier, order, nil)
	}
	if err != nil {
		fmt.Fprintf(outlet.Stderr(), "lockersh: cannot start the process that reports the exit status later: %v; lockctl jobs may list this run as failed\n", err)
	}
}

// CourierMain is the main function of the courier.
func CourierMain(socket string) int {
	fd, err := strconv.Atoi(socket)
	if err != nil {
		return exitcode.Usage
	}
	text, _, err := job.Receive(fd, MaxMessage)
	if err != nil {
		return exitcode.Internal
	}
	var order courierOrder
	err = json.Unmarshal(text, &order)
	if err != nil {
		return exitcode.Internal
	}
	order.Hold.LeaveDirectory()
	job.Acknowledge(fd)
	return exitcode.Of(order.Hold.Open().Deliver(context.Background(), order.Release))
}

// MaxMessage is the largest size of the message that a background process gets from lockersh, in bytes.
const MaxMessage = 8 << 20

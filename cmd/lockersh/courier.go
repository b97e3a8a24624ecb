package main

import (
	"context"
	"encoding/json"
	"fmt"
	"strconv"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/work"
	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/job"
)

// courierName is the process name of the courier, which brings the exit status of a job to the cluster after an outage.
const courierName = "lockersh-courier"

// courierOrder is what a courier gets from lockersh, the shepherd or the keeper.
type courierOrder struct {
	Hold    work.Will
	Release holder.Release
}

// startCourier carries holder.Deliver out.
func (w *will) startCourier(r holder.Release) {
	if w.Fence == 0 { // a server of IPC::Locker records no status
		return
	}
	order, _ := json.Marshal(courierOrder{w.Will, r}) // cannot fail for these types
	courier, err := job.Detach(courierName)
	if err == nil {
		err = job.Send(courier, order, nil)
	}
	if err != nil {
		fmt.Fprintf(stderr, "lockersh: cannot start the process that reports the exit status later: %v; lockctl jobs may list this run as failed\n", err)
	}
}

// courierMain is the main function of the courier.
func courierMain(socket string) int {
	fd, err := strconv.Atoi(socket)
	if err != nil {
		return exitUsage
	}
	text, _, err := job.Receive(fd, maxMessage)
	if err != nil {
		return exitInternal
	}
	var order courierOrder
	err = json.Unmarshal(text, &order)
	if err != nil {
		return exitInternal
	}
	order.Hold.LeaveDirectory()
	job.Acknowledge(fd)
	return exitStatus(order.Hold.Open().Deliver(context.Background(), order.Release))
}

package runner

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/internal/holding/batch"
	"github.com/lockerd/lockerd/internal/host/continued"
	"github.com/lockerd/lockerd/internal/host/procfs"
)

// runInner is the life of an inner runner: see namespace.go.
func (r *runner) runInner() (code int, err error) {
	fd, err := strconv.Atoi(os.Getenv(outerVariable))
	if err != nil {
		return batch.ExitUsage, fmt.Errorf("only another runner can start one in a namespace: %w", err)
	}
	unix.CloseOnExec(fd)
	outer := os.NewFile(uintptr(fd), "outer runner")
	reports := json.NewEncoder(outer)
	err = r.beginInner(outer)
	if err != nil {
		e := &checkpoint.Error{Class: checkpoint.Env, Errno: syscall.EIO}
		errors.As(err, &e)
		_ = reports.Encode(innerStart{Failed: err.Error(), Class: e.Class, Errno: e.Errno})
		return batch.ExitOS, nil // the outer runner says why, or restores the command in another way
	}
	err = reports.Encode(innerStart{})
	if err != nil { // the outer runner died before we had asked for the signal, and the command must die with it
		return batch.ExitInternal, nil
	}
	var end innerEnd
	end.Code, end.Signal = r.attend()
	// The end of this process would kill all others in the namespace. Elsewhere, a command's children outlive it.
	all, _ := procfs.Table()
	end.Lingers = slices.ContainsFunc(all, func(s procfs.Stat) bool { return int(s.PID) != os.Getpid() && !s.Ended() })
	_ = unix.Prctl(unix.PR_SET_PDEATHSIG, 0, 0, 0, 0)
	_ = reports.Encode(end)
	if end.Lingers {
		<-r.childless
	}
	return 0, nil
}

// beginInner reads the outer runner's order, and restores the command.
func (r *runner) beginInner(outer *os.File) error {
	err := unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(unix.SIGKILL), 0, 0, 0)
	if err != nil {
		return os.NewSyscallError("prctl", err)
	}
	err = continued.Announce()
	if err != nil {
		return err
	}
	var order innerOrder
	err = json.NewDecoder(outer).Decode(&order)
	if err != nil {
		return err
	}
	inherited := os.NewFile(uintptr(order.Listener), "listener")
	l, err := net.FileListener(inherited)
	_ = inherited.Close()
	if err != nil {
		return err
	}
	r.listener = l.(*net.UnixListener) // closing this copy leaves the socket's path to the outer runner
	r.series = r.newSeries(order.Fence)
	r.series.number = order.Number
	_, err = r.prepare()
	if err != nil {
		return err
	}
	_, err = r.restartHere(string(order.Context))
	return err
}

package pidprobe

import (
	"fmt"
	"io/fs"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// The reasons why a start time proves nothing.
var (
	errHidden  = &doubt{"/proc does not show its start time, so another process may have its pid", []error{ErrUnsure, fs.ErrPermission}}
	errShifted = &doubt{"it runs in a time namespace, and its client has named another start time: upgrade that client", []error{ErrUnsure}}
)

// A doubt is an [ErrUnsure] that says why.
type doubt struct {
	text  string
	kinds []error
}

func (d *doubt) Error() string   { return d.text }
func (d *doubt) Unwrap() []error { return d.kinds }

func unsuref(format string, args ...any) error {
	return &doubt{fmt.Sprintf(format, args...), []error{ErrUnsure}}
}

func readStat(pid int32) (stat, bool) {
	if !ownProc() {
		return stat{}, false
	}
	st, err := procfs.Read(int(pid))
	if err != nil {
		return stat{}, false
	}
	shift, err := procfs.OwnClockShift()
	if err != nil {
		return stat{}, false
	}
	return stat{start: procfs.Unshift(st.Start, shift), rounded: shift%procfs.Tick != 0, dead: st.Ended(), stopped: st.State == 'T'}, true
}

// isKnownToRun reports whether the process with this pid is not stopped. It reads one file, where readStat reads three.
func isKnownToRun(pid int32) bool {
	st, err := procfs.Read(int(pid))
	return err == nil && st.State != 'T'
}

// verify checks the start time of the process that has p's pid now. The result is nil if that is p, or if
// p.Start is not known. It is [ErrDead] if that is certainly another process, and otherwise a doubt.
//
// A caller that needs a pidfd for p must open the pidfd first. If the start time still matches afterwards, the
// pidfd cannot refer to a process that has reused the pid.
func (p Process) verify() error {
	if p.Start == 0 {
		return nil
	}
	st, ok := readStat(p.PID)
	if !ok {
		return errHidden
	}
	return p.compare(st)
}

// compare is verify with the state of the process that has the pid.
func (p Process) compare(st stat) error {
	if p.Start == 0 || p.Start == st.start {
		return nil
	}
	shift, err := procfs.Of(p.PID).ClockShift()
	switch {
	case (st.rounded || shift%procfs.Tick != 0) && withinATick(p.Start, st.start):
		return nil
	case err != nil:
		return unsuref("its time namespace cannot be read: %v", err)
	case shift != 0: // clients of earlier releases name the start time as they read it
		return errShifted
	}
	return ErrDead
}

func withinATick(a, b uint64) bool { return max(a, b)-min(a, b) <= 1 }

// nameable reports whether others would recognize the process by the start time that we have read. They
// allow for rounding only if the process itself has a shifted clock.
func (st stat) nameable(pid int32) bool {
	if !st.rounded {
		return true
	}
	shift, err := procfs.Of(pid).ClockShift()
	return err == nil && shift%procfs.Tick != 0
}

// beganAfterWait reports whether a question has an age in place of a birth, and p is younger.
func (p Process) beganAfterWait(birth []byte) bool {
	digits, ok := strings.CutPrefix(string(birth), agePrefix)
	millis, err := strconv.ParseUint(digits, 10, 40)
	return ok && err == nil && p.youngerThan(time.Duration(millis)*time.Millisecond)
}

// youngerThan reports whether p has certainly started within a time that another host has measured. It allows
// that host's clock to be 2 % faster than ours.
func (p Process) youngerThan(d time.Duration) bool {
	var now unix.Timespec
	shift, err := procfs.OwnClockShift()
	if err != nil || p.Start == 0 || unix.ClockGettime(unix.CLOCK_BOOTTIME, &now) != nil {
		return false
	}
	age := time.Duration(now.Nano()) - shift - time.Duration(p.Start)*procfs.Tick
	return age+2*procfs.Tick < d-d/50
}

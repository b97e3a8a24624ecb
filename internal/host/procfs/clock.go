package procfs

import (
	"errors"
	"fmt"
	"strings"
	"time"
)

// Tick is the unit of [Stat].Start. USER_HZ is 100 on all architectures that Go supports.
const Tick = 10 * time.Millisecond

var errOffsets = errors.New("the text does not have the format of /proc/PID/timens_offsets")

// ClockShift returns how far the boot-time clock of a process is ahead of that of process 1. The kernel adds
// the reader's shift to every start time in /proc (time_namespaces(7)). If process 1 is hidden, it is assumed
// to have our clock.
func (d Dir) ClockShift() (time.Duration, error) {
	its, err := d.bootOffset()
	switch {
	case Gone(err): // or Linux before 5.6, which has no time namespaces
		return 0, nil
	case err != nil:
		return 0, err
	}
	first, err := Of(1).bootOffset()
	if err != nil {
		first, err = Self.bootOffset()
	}
	return its - first, err
}

// OwnClockShift is [Dir.ClockShift] for this process.
func OwnClockShift() (time.Duration, error) {
	shift, err := Self.ClockShift()
	if shift == 0 || err != nil {
		return 0, err
	}
	// The file describes the namespace of future children. Before Linux 6.1, exec does not enter it.
	own, _ := Self.Namespace("time")
	if children, _ := Self.Namespace("time_for_children"); own != children {
		return 0, nil
	}
	return shift, nil
}

func (d Dir) bootOffset() (time.Duration, error) {
	text, err := d.read("timens_offsets", 1024)
	if err != nil {
		return 0, err
	}
	return parseBootOffset(text)
}

func parseBootOffset(text string) (time.Duration, error) {
	for line := range strings.Lines(text) {
		var clock string
		var seconds, nanos int64
		_, err := fmt.Sscan(line, &clock, &seconds, &nanos)
		if err == nil && (clock == "boottime" || clock == "7") { // Linux 5.6 prints the number of CLOCK_BOOTTIME
			return time.Duration(seconds)*time.Second + time.Duration(nanos), nil
		}
	}
	return 0, errOffsets
}

// Unshift returns the start time that a reader without the shift would see. Unless the shift is a whole number
// of ticks, the result may be off by one, because the kernel has rounded.
func Unshift(start uint64, shift time.Duration) uint64 {
	const tick = uint64(Tick)
	return (start*tick - uint64(shift) + tick/2) / tick // wraps around as the kernel's sum does
}

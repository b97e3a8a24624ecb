package overlay

import (
	"bytes"
	"fmt"
	"os"
)

// HasClock says whether a program was built with the patches in Clock. It looks for the string
// "JX_CLOCK" in the file.
func HasClock(path string) (bool, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return false, fmt.Errorf("look for a clock in a program: %w", err)
	}
	return bytes.Contains(b, []byte("JX_CLOCK")), nil
}

// Clock gives a program its own clock, which can be set while the program runs. The wall clock
// gets an offset. The monotonic clock and all timers get another rate.
//
// The program reads the rate and the offset every 20 ms from the file that the environment variable
// JX_CLOCK names. The file's format is "RATE OFFSET", for example "1 -1h". At the same interval,
// the program reports its clocks in the file $JX_CLOCK.is. The report has five numbers, all in
// nanoseconds, in this order:
//   - the kernel's monotonic time, and the program's own;
//   - the kernel's wall time, and the program's own;
//   - the kernel's monotonic time when the program started.
//
// The patches change the Go runtime, and fit only one release of Go. The build needs
// -ldflags=-checklinkname=0. See Command.
var Clock = []Patch{
	{"go:src/runtime/time_nofake.go", `func nanotime() int64 {
	return nanotime1()
}`, `func nanotime() int64 {
	t := nanotime1()
	c := (*jxClock)(jxP)
	if c == nil {
		return t
	}
	return c.mono + int64(float64(t-c.at)*c.rate)
}

type jxClock struct {
	at, mono, wall int64
	rate           float64
}

var jxP unsafe.Pointer

//go:linkname jxSetClock jxclock.set
func jxSetClock(rate float64, wall int64) {
	c := new(jxClock)
	c.at, c.mono, c.wall, c.rate = nanotime1(), nanotime(), wall, rate
	jxP = unsafe.Pointer(c)
}

//go:nosplit
func jxWall() int64 {
	if c := (*jxClock)(jxP); c != nil {
		return c.wall
	}
	return 0
}`},
	{"go:src/runtime/time_linux_amd64.s", "TEXT time·now<ABIInternal>(SB)", "TEXT runtime·jxRealNow<ABIInternal>(SB)"},
	{"go:src/runtime/time_linux_amd64.s", "// func now() (", "// func jxRealNow() ("},
	{"go:src/runtime/timeasm.go", `//go:linkname time_now time.now
func time_now() (sec int64, nsec int32, mono int64)
`, `func jxRealNow() (sec int64, nsec int32, mono int64)

//go:linkname time_now time.now
//go:nosplit
func time_now() (sec int64, nsec int32, mono int64) {
	sec, nsec, _ = jxRealNow()
	wall := jxWall()
	sec, nsec = sec+wall/1e9, nsec+int32(wall%1e9)
	if nsec < 0 {
		sec, nsec = sec-1, nsec+1e9
	} else if nsec >= 1e9 {
		sec, nsec = sec+1, nsec-1e9
	}
	return sec, nsec, nanotime()
}
`},
	// Go allows a function without a body, such as setClock, only if its package has an assembly
	// file.
	{"cmd/lockerd/zz_jx.s", "", "\n"},
	{"cmd/lockerd/zz_jx.go", "", `package main

import (
	"fmt"
	"os"
	"syscall"
	"time"
	"unsafe"
)

//go:linkname setClock jxclock.set
func setClock(rate float64, wall int64)

func init() {
	path := os.Getenv("JX_CLOCK")
	if path == "" {
		return
	}
	began, at := time.Now(), kernelClock(1)
	go func() {
		last := ""
		for {
			mono, own := kernelClock(1), int64(time.Since(began))+at
			wall, ownWall := kernelClock(0), time.Now().UnixNano()
			if os.WriteFile(path+".next.is", fmt.Appendln(nil, mono, own, wall, ownWall, at), 0o600) == nil {
				_ = os.Rename(path+".next.is", path+".is")
			}
			b, _ := os.ReadFile(path)
			if s := string(b); s != last && s != "" {
				var rate float64
				var offset string
				if n, _ := fmt.Sscan(s, &rate, &offset); n == 2 {
					d, _ := time.ParseDuration(offset)
					setClock(rate, int64(d))
					last = s
				}
			}
			time.Sleep(20 * time.Millisecond)
		}
	}()
}

// kernelClock asks the kernel: 0 is the wall clock, 1 the monotonic one.
func kernelClock(which uintptr) int64 {
	var t syscall.Timespec
	_, _, _ = syscall.RawSyscall(syscall.SYS_CLOCK_GETTIME, which, uintptr(unsafe.Pointer(&t)), 0)
	return t.Nano()
}
`},
}

package checkpoint

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"syscall"
	"time"

	core_x86 "github.com/checkpoint-restore/go-criu/v8/crit/images/core-x86"
	criucore "github.com/checkpoint-restore/go-criu/v8/crit/images/criu-core"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/pagemap"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/timens"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"github.com/lockerd/lockerd/internal/host/apart"
)

// The monotonic clock counts from a host's boot, so two hosts may differ by months. Root keeps a job's clock
// with a time namespace. An ordinary user's job gets the clock of the restart, which must have entered such
// a namespace beforehand (see package apart). Otherwise the clock jumps, and a sleep until a time on it would
// end at once, or months late. So a restart moves the deadlines of the waits that the threads are in. It
// cannot find the deadlines that a program keeps only for itself.

// Clocks are the job's CLOCK_MONOTONIC and CLOCK_BOOTTIME at the time of the checkpoint.
type Clocks struct {
	Monotonic time.Duration `json:"monotonic_ns"`
	Boot      time.Duration `json:"boot_ns"`
}

// clockImage has the job's clocks.
const clockImage = "timens-0.img"

// readClocks returns nil if the job was in another time namespace than CRIU, or the kernel has none.
func readClocks(dir string) (*Clocks, error) {
	saved, err := readImage[*timens.TimensEntry](filepath.Join(dir, clockImage))
	if err != nil || len(saved) == 0 {
		return nil, err
	}
	duration := func(t *timens.Timespec) time.Duration {
		return time.Duration(t.GetTvSec())*time.Second + time.Duration(t.GetTvNsec())
	}
	return &Clocks{duration(saved[0].GetMonotonic()), duration(saved[0].GetBoottime())}, nil
}

// Smaller jumps of the clock get no warning. A short step forward is like any other pause of the job.
const (
	harmlessBack    = time.Second
	harmlessForward = 10 * time.Second
)

// clockJump returns how far our monotonic clock is ahead of the saved one, or 0 for a harmless step forward.
func clockJump(dir string) (time.Duration, error) {
	saved, err := readClocks(dir)
	if saved == nil {
		return 0, err
	}
	jump := apart.Now().Monotonic - saved.Monotonic
	if jump > 0 && jump < harmlessForward {
		return 0, nil
	}
	return jump, nil
}

// Advice warns of a difference that the restarted job may notice. It is empty if there is none.
func (j *Job) Advice() string {
	switch jump := j.jump.Round(time.Second); {
	case j.jump > 0:
		return fmt.Sprintf("the job's monotonic clock has jumped ahead by %v, so its timeouts may fire early: check its result", jump)
	case j.jump <= -harmlessBack:
		return fmt.Sprintf("the job's monotonic clock has gone back by %v, so a timer of an event loop may fire that much later: "+
			"if the job stalls, continue it on a host that has been up for longer", -jump)
	}
	return ""
}

// editDeadlines moves the deadlines of the saved threads' waits along with the clock. It knows only x86-64.
func editDeadlines(dir string, m *Manifest, jump time.Duration) error {
	if jump == 0 {
		return nil
	}
	for _, p := range m.Processes {
		deadlines := map[uint64]bool{} // by address; threads may share one
		for _, tid := range append([]int{p.PID}, p.Threads...) {
			err := editImage(filepath.Join(dir, fmt.Sprintf("core-%d.img", tid)), func(core *criucore.CoreEntry) bool {
				address := repeatTimedWait(core.GetThreadInfo().GetGpregs())
				if address != 0 {
					deadlines[address] = true
				}
				return address != 0
			})
			if err != nil {
				return err
			}
		}
		for address := range deadlines {
			if err := moveDeadline(dir, p.PID, address, jump); err != nil {
				return err
			}
		}
	}
	return nil
}

// The system calls of x86-64, and their arguments.
const (
	x86Futex          = 202
	x86RestartSyscall = 219
	x86ClockNanosleep = 230
	x86SyscallSize    = 2 // bytes of the instruction
	x86PageSize       = 4096

	futexWaitBitset = 9
	futexPrivate    = 128
)

// repeatTimedWait returns the address of the deadline if a thread waits until a time on the
// monotonic clock, and otherwise 0. It makes the thread repeat that system call.
func repeatTimedWait(r *core_x86.UserX86RegsEntry) (deadline uint64) {
	if r.GetMode() != core_x86.UserX86RegsMode_NATIVE {
		return 0
	}
	switch call := r.GetOrigAx(); {
	case call == x86ClockNanosleep && r.GetAx() == call: // CRIU has arranged for the repetition
		if int32(r.GetDi()) == unix.CLOCK_MONOTONIC && r.GetSi()&unix.TIMER_ABSTIME != 0 {
			return r.GetDx()
		}
	case (call == x86Futex || call == x86RestartSyscall) && int64(r.GetAx()) == -int64(syscall.EINTR):
		// CRIU lets this wait fail (compel_get_task_regs in its infect.c). The program might then
		// compute the deadline again, from a copy. After a stop, the call is restart_syscall(2), and
		// only the unchanged arguments show that it was a futex(2).
		if uint32(r.GetSi())&^futexPrivate == futexWaitBitset && uint32(r.GetR9()) == math.MaxUint32 && r.GetR10() != 0 {
			r.Ax, r.Ip = proto.Uint64(x86Futex), proto.Uint64(r.GetIp()-x86SyscallSize)
			return r.GetR10()
		}
	}
	return 0
}

// moveDeadline moves a struct timespec in the saved memory of a process by jump.
func moveDeadline(dir string, pid int, address uint64, jump time.Duration) (err error) {
	var data [16]byte
	pages, offset, err := findMemory(dir, pid, address, uint64(len(data)))
	if err != nil || pages == "" {
		return err
	}
	f, err := os.OpenFile(pages, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if _, err := f.ReadAt(data[:], offset); err != nil {
		return err
	}
	old := int64(binary.LittleEndian.Uint64(data[:]))
	if old > math.MaxInt64/int64(time.Second) { // the kernel takes this for "never", and a sum could overflow
		return nil
	}
	step := unix.NsecToTimespec(int64(jump)) // its nanoseconds are never negative
	nanoseconds := int64(binary.LittleEndian.Uint64(data[8:])) + int64(step.Nsec)
	seconds := old + int64(step.Sec) + nanoseconds/int64(time.Second)
	nanoseconds %= int64(time.Second)
	binary.LittleEndian.PutUint64(data[:], uint64(max(seconds, 0)))
	binary.LittleEndian.PutUint64(data[8:], uint64(nanoseconds))
	_, err = f.WriteAt(data[:], offset)
	return err
}

// pagePresent is CRIU's flag PE_PRESENT: the pages of an entry are in the image.
const pagePresent = 4

// findMemory returns the image that has a piece of a process's private memory, and its offset there.
// The path is empty if no image has the whole piece.
func findMemory(dir string, pid int, address, size uint64) (path string, offset int64, err error) {
	data, err := os.ReadFile(filepath.Join(dir, fmt.Sprintf("pagemap-%d.img", pid)))
	if err != nil {
		return "", 0, err
	}
	img, err := parseImage(data)
	var head pagemap.PagemapHead
	if err != nil || len(img.entries) == 0 || proto.Unmarshal(img.entries[0], &head) != nil {
		return "", 0, errImage
	}
	for _, message := range img.entries[1:] {
		var e pagemap.PagemapEntry
		if proto.Unmarshal(message, &e) != nil {
			return "", 0, errImage
		}
		if e.GetFlags()&pagePresent == 0 {
			continue
		}
		length := max(e.GetNrPages(), uint64(e.GetCompatNrPages())) * x86PageSize
		if address >= e.GetVaddr() && address+size <= e.GetVaddr()+length {
			return filepath.Join(dir, fmt.Sprintf("pages-%d.img", head.GetPagesId())), offset + int64(address-e.GetVaddr()), nil
		}
		offset += int64(length)
	}
	return "", 0, nil
}

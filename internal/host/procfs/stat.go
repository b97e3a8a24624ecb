package procfs

import (
	"bytes"
	"errors"
	"strconv"

	"golang.org/x/sys/unix"
)

// Stat contains fields of /proc/PID/stat for a process, or of /proc/PID/task/TID/stat for a thread.
type Stat struct {
	PID, Parent, Group, Session int32
	Terminal                    int32 // device number of the controlling terminal; 0 for none
	State                       byte
	Flags                       uint32 // the PF_* bits of the kernel's include/linux/sched.h
	Threads                     int32
	Start                       uint64 // clock ticks since boot

	name [16]byte // followed by zeros if it is shorter
}

// Name returns the name of the process, as in proc_pid_comm(5).
func (s *Stat) Name() string { return string(bytes.TrimRight(s.name[:], "\x00")) }

// errStat is returned for a text that does not have the format of proc_pid_stat(5).
var errStat = errors.New("the text does not have the format of /proc/PID/stat")

// Ended reports whether the whole process has ended. A process whose main thread has exited shows
// as a zombie even while other threads run, so Ended also checks their number.
func (s *Stat) Ended() bool {
	return s.State == 'X' || s.State == 'x' || s.State == 'Z' && s.Threads <= 1
}

// Parse reads the fields 1 to 7, 9, 20 and 22. It allocates nothing.
func Parse(text []byte) (s Stat, err error) {
	// The name in field 2 may itself have blanks and parentheses.
	end := bytes.LastIndexByte(text, ')')
	pid, ok := Number(text, 31)
	if end < 0 || !ok {
		return Stat{}, errStat
	}
	s.PID = int32(pid)
	copy(s.name[:], text[min(bytes.IndexByte(text, '(')+1, end):end])
	rest := text[end+1:]
	for field := 3; field <= 22; field++ {
		rest = bytes.TrimLeft(rest, " ")
		word := rest
		if i := bytes.IndexByte(rest, ' '); i >= 0 {
			word = rest[:i]
		}
		rest = rest[len(word):]
		if len(word) == 0 {
			return Stat{}, errStat
		}
		if field == 3 {
			s.State = word[0]
			continue
		}
		bits := 31
		var to *int32
		switch field {
		case 4:
			to = &s.Parent
		case 5:
			to = &s.Group
		case 6:
			to = &s.Session
		case 7:
			to = &s.Terminal
		case 9:
			bits = 32
		case 20:
			to = &s.Threads
		case 22:
			bits = 64
		default:
			continue
		}
		if word[0] == '-' && (field == 5 || field == 6) { // the process was reaped while the kernel wrote this line
			s.State, word = 'X', word[1:]
		}
		if field == 7 { // the kernel prints it as signed
			n, err := strconv.ParseInt(string(bytes.TrimSpace(word)), 10, 32)
			if err != nil {
				return Stat{}, errStat
			}
			s.Terminal = int32(n)
			continue
		}
		n, ok := Number(word, bits)
		switch {
		case !ok:
			return Stat{}, errStat
		case to != nil:
			*to = int32(n)
		case field == 9:
			s.Flags = uint32(n)
		default:
			s.Start = n
		}
	}
	return s, nil
}

// Number reads the decimal number at the start of a text. It fails if the number does not fit
// into the given number of bits.
func Number(text []byte, bits int) (n uint64, ok bool) {
	for _, c := range text {
		if c < '0' || c > '9' {
			break
		}
		digit := uint64(c - '0')
		if most := uint64(1)<<bits - 1; n > (most-digit)/10 {
			return 0, false
		}
		n, ok = n*10+digit, true
	}
	return n, ok
}

// ReadFrom reads from the open stat file of a process. The descriptor belongs to that one
// process. After the process has been reaped, the error is ESRCH, even if a new process has the
// same pid.
func ReadFrom(fd int) (Stat, error) {
	var text [1024]byte // long enough for all fields that Parse reads
	for {
		n, err := unix.Pread(fd, text[:], 0)
		switch {
		case err == unix.EINTR:
			continue
		case err != nil:
			return Stat{}, err
		case n == 0:
			return Stat{}, unix.ESRCH
		}
		return Parse(text[:n])
	}
}

// Read reads the stat of the process that has this pid now.
func Read(pid int) (Stat, error) { return Of(pid).Stat() }

// Stat reads the stat file of a process or a thread.
func (d Dir) Stat() (Stat, error) {
	// Package os is avoided, because it would try to add the file to the runtime's poller.
	fd, err := unix.Open(d.Path("stat"), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return Stat{}, err
	}
	defer unix.Close(fd)
	return ReadFrom(fd)
}

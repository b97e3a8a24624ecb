package liveness

import (
	"bytes"
	"io"
	"os"
	"sync"
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/pidprobe"
)

const (
	maxCommand  = 512  // bytes of a command line
	maxCommands = 1000 // processes in one call
	maxSettings = 8192 // bytes that a runner has before its command
)

// Commands returns the beginnings of the command lines of processes, with blanks between the
// words. A line is "" if its process has ended, or is from another pid namespace or another boot
// (see [Place.Counts]). Lines after the first maxCommands are "", too. For the shepherd of a
// lockersh, the line is that of its command.
func (p Place) Commands(list []schema.Process) []string {
	lines := make([]string, len(list))
	for i, q := range list[:min(len(list), maxCommands)] {
		if !p.Counts(q) {
			continue
		}
		f, err := os.Open(procfs.Of(procfs.Worker(int(q.PID))).Path("cmdline")) // proc_pid_cmdline(5)
		if err != nil {
			continue
		}
		b, _ := io.ReadAll(io.LimitReader(f, maxSettings+maxCommand))
		_ = f.Close()
		b = beginning(withoutRunner(b))
		if pidprobe.Check(Probed(q)) != pidprobe.Dead { // if q is dead, b may be from a process that reused its pid
			lines[i] = string(bytes.ToValidUTF8(bytes.ReplaceAll(bytes.TrimRight(b, "\x00"), []byte{0}, []byte(" ")), []byte("?")))
		}
	}
	return lines
}

// beginning cuts a long command line, but not inside a hexadecimal number. That may be a ticket's secret,
// which the views recognise and hide only if it is whole.
func beginning(cmdline []byte) []byte {
	if len(cmdline) < maxCommand {
		return cmdline
	}
	return bytes.TrimRight(cmdline[:maxCommand], "0123456789abcdefABCDEF")
}

// withoutRunner returns the user's command if cmdline is that of a runner, and otherwise cmdline.
// The arguments of dflock's keeper tell a user nothing, and its hold names the script.
func withoutRunner(cmdline []byte) []byte {
	if bytes.HasPrefix(cmdline, []byte(procfs.DescriptorKeeperName+"\x00")) {
		return nil
	}
	args, isRunner := bytes.CutPrefix(cmdline, []byte(procfs.RunnerName+"\x00"))
	if !isRunner {
		return cmdline
	}
	_, command, _ := bytes.Cut(args, []byte{0})
	return command
}

// CommandReader calls [Place.Commands] with a time limit. The kernel makes the read of a command
// line wait while the memory of its process is locked, possibly for ever. So the reads run in a
// goroutine, which Read abandons at the limit. There is only one such goroutine at a time.
type CommandReader struct {
	once sync.Once
	busy chan struct{} // semaphore with one slot, taken while command lines are read
}

// Read returns the command lines, or empty lines if that takes longer than limit.
func (r *CommandReader) Read(p Place, list []schema.Process, limit time.Duration) []string {
	r.once.Do(func() { r.busy = make(chan struct{}, 1) })
	timeout := time.NewTimer(limit)
	defer timeout.Stop()
	select {
	case r.busy <- struct{}{}:
		read := make(chan []string, 1)
		go func() { read <- p.Commands(list); <-r.busy }()
		select {
		case lines := <-read:
			return lines
		case <-timeout.C:
		}
	case <-timeout.C:
	}
	return make([]string, len(list))
}

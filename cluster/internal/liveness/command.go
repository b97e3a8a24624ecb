package liveness

import (
	"bytes"
	"io"
	"os"
	"strconv"

	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/pidprobe"
)

const (
	maxCommand  = 512  // bytes of a command line
	maxCommands = 1000 // processes in one call
)

// Commands returns the beginnings of the command lines of processes, with blanks between the
// words. A line is "" if its process is not of this place, or has ended.
func (p Place) Commands(list []fsm.Process) []string {
	lines := make([]string, len(list))
	for i, q := range list[:min(len(list), maxCommands)] {
		if !p.Counts(q) {
			continue
		}
		f, err := os.Open("/proc/" + strconv.Itoa(int(q.PID)) + "/cmdline") // proc_pid_cmdline(5)
		if err != nil {
			continue
		}
		b, _ := io.ReadAll(io.LimitReader(f, maxCommand))
		_ = f.Close()
		if pidprobe.Check(Probed(q)) != pidprobe.Dead { // otherwise another process may have its pid now
			lines[i] = string(bytes.ToValidUTF8(bytes.ReplaceAll(bytes.TrimRight(b, "\x00"), []byte{0}, []byte(" ")), []byte("?")))
		}
	}
	return lines
}

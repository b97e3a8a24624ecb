package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// settleTime is how long a job runs before it counts as idle.
const settleTime = 4 * time.Second

// idleCost is what the processes beside an idle job use.
type idleCost struct {
	Processes int     `json:"processes"`
	Threads   int     `json:"threads"`
	Memory    int64   `json:"private_bytes"`
	Processor float64 `json:"processor_ms_per_second"`
	WakeUps   float64 `json:"wake_ups_per_second"`
}

// idle runs a job that waits for its input, and measures the other processes for a time.
func (w *wrapper) idle(ctx context.Context, span time.Duration) (_ *idleCost, err error) {
	lock, err := w.lockDescriptor(ctx)
	if err != nil {
		return nil, err
	}
	defer func() {
		_, failed := lock.close()
		err = errors.Join(err, failed)
	}()
	cmd := w.command(ctx, "echo $$; read line; true")
	var complaints strings.Builder
	cmd.Stderr, cmd.SysProcAttr = &complaints, &syscall.SysProcAttr{Setsid: true}
	in, errIn := cmd.StdinPipe()
	out, errOut := cmd.StdoutPipe()
	err = errors.Join(errIn, errOut)
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return nil, err
	}
	defer func() {
		in.Close()
		failed := cmd.Wait()
		if failed != nil && ctx.Err() == nil {
			err = fmt.Errorf("run %s: %w: %s", w.argv[0], failed, &complaints)
		}
	}()
	var job int32
	_, err = fmt.Fscan(out, &job)
	if err != nil {
		return nil, err
	}
	var sums [2]idleCost
	for i, wait := range []time.Duration{min(settleTime, span), span} {
		err = ctxtime.Sleep(ctx, wait)
		if err == nil {
			sums[i], err = usedBeside(cmd, job, lock.keeper)
		}
		if err != nil {
			return nil, err
		}
	}
	cost := sums[1]
	cost.Processor = (cost.Processor - sums[0].Processor) / span.Seconds()
	cost.WakeUps = (cost.WakeUps - sums[0].WakeUps) / span.Seconds()
	return &cost, nil
}

// usedBeside sums up the session and the descendants of cmd, and any keeper, without the job. Processor and WakeUps are
// totals since their start.
func usedBeside(cmd *exec.Cmd, job int32, keeper int) (sum idleCost, err error) {
	table, err := procfs.Table()
	if err != nil {
		return sum, err
	}
	below := map[int32]bool{int32(keeper): true}
	for _, p := range procfs.Descendants(table, cmd.Process.Pid) {
		below[p.PID] = true
	}
	for _, p := range table {
		if p.PID == job || p.Ended() || !below[p.PID] && int(p.Session) != cmd.Process.Pid {
			continue
		}
		used, errTime := processorTime(int(p.PID))
		threads, errThreads := procfs.Of(p.PID).Threads()
		err = errors.Join(err, errTime, errThreads)
		sum.Processes++
		sum.Threads += len(threads)
		sum.Memory += statusNumber(procfs.Of(p.PID), "RssAnon") << 10
		sum.Processor += used.Seconds() * 1000
		for _, t := range threads {
			sum.WakeUps += float64(statusNumber(t, "voluntary_ctxt_switches"))
		}
	}
	return sum, err
}

// statusNumber returns a number from the file "status", or 0 if the thread has ended.
func statusNumber(d procfs.Dir, name string) int64 {
	text, _ := d.Status(name)
	n, _ := strconv.ParseInt(strings.TrimSpace(strings.TrimSuffix(text, "kB")), 10, 64)
	return n
}

// anonymousShare returns the bytes of a process that belong to no file. A page that a fork shares with its
// parent counts half. Before Linux 5.3, the result is 0.
func anonymousShare(d procfs.Dir) (size int64) {
	text, _ := os.ReadFile(d.Path("smaps_rollup"))
	_, rest, _ := strings.Cut(string(text), "\nPss_Anon:")
	_, _ = fmt.Sscan(rest, &size)
	return size << 10
}

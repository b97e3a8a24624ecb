package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/loadgen"
)

// A driver is a program that takes locks with one library. For each line "THREADS MILLISECONDS" of its
// input, so many threads lock and unlock a lock of their own for that long. The driver then
// prints one line with the time of each pair, in microseconds. With 0 milliseconds, it makes a burst of
// that many calls instead: see bursts.go.
type driver struct {
	cmd    *exec.Cmd
	in     io.WriteCloser
	out    *bufio.Reader
	errors bytes.Buffer
}

// A cost is what one turn of a driver has measured.
type cost struct {
	turn
	cpu   float64 // of the driver and its descendants, in milliseconds for each pair
	pairs int
}

// startDriver starts a program, which ends with ctx at the latest.
func startDriver(ctx context.Context, env, command []string) (*driver, error) {
	d := &driver{cmd: exec.CommandContext(ctx, command[0], command[1:]...)}
	d.cmd.Env, d.cmd.Stderr, d.cmd.WaitDelay = env, &d.errors, time.Second
	// Linux may share the cores equally among sessions (sched(7), autogroup). lockersh makes a session
	// of its own, so each driver gets one too.
	d.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
	in, err := d.cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	out, err := d.cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	d.in, d.out = in, bufio.NewReader(out)
	return d, d.cmd.Start()
}

// stop ends the program, and returns the line of its errors that explains most.
func (d *driver) stop() string {
	_ = d.cmd.Process.Kill() // it may have ended
	_ = d.cmd.Wait()         // the status says nothing after a kill
	lines := strings.Split(strings.TrimSpace(d.errors.String()), "\n")
	if strings.HasPrefix(lines[0], "Traceback") {
		return lines[len(lines)-1]
	}
	return reason(d.errors.String())
}

func (d *driver) pairs(threads int, length time.Duration) (cost, error) {
	return d.run(threads, max(length.Milliseconds(), 1), length+timeout)
}

func (d *driver) run(threads int, milliseconds int64, limit time.Duration) (cost, error) {
	overdue := time.AfterFunc(limit, func() { _ = d.cmd.Process.Kill() }) // the read then fails
	defer overdue.Stop()
	before, err := cpuTime(d.cmd.Process.Pid)
	if err != nil {
		return cost{}, err
	}
	began := time.Now()
	_, _ = fmt.Fprintln(d.in, threads, milliseconds) // if the program has ended, the read fails too
	line, err := d.out.ReadString('\n')
	if err != nil {
		return cost{}, fmt.Errorf("the program has ended without an answer: %s", d.stop())
	}
	elapsed := time.Since(began)
	after, err := cpuTime(d.cmd.Process.Pid)
	if err != nil {
		return cost{}, err
	}
	var times loadgen.Samples
	for word := range strings.FieldsSeq(line) {
		n, err := strconv.ParseInt(word, 10, 64)
		if err != nil {
			return cost{}, fmt.Errorf("the program has printed %.40q in place of a time", word)
		}
		times = append(times, time.Duration(n)*time.Microsecond)
	}
	t, err := newTurn(times, elapsed)
	return cost{t, (after - before).Seconds() * 1000 / float64(len(times)), len(times)}, err
}

// cpuTime returns the CPU time of a process and of its descendants, including those that still run.
func cpuTime(pid int) (time.Duration, error) {
	table, err := procfs.Table()
	if err != nil {
		return 0, err
	}
	sum, err := chargedTime(pid)
	if err != nil {
		return 0, err
	}
	for _, p := range procfs.Descendants(table, pid) {
		t, err := chargedTime(int(p.PID))
		if err != nil && !procfs.Gone(err) {
			return 0, err
		}
		sum += t
	}
	return sum, nil
}

// chargedTime returns the CPU time of a process and of the children that it has waited for.
func chargedTime(pid int) (time.Duration, error) {
	const tick = 10 * time.Millisecond
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0, err
	}
	fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
	if len(fields) < 15 {
		return 0, fmt.Errorf("/proc/%d/stat has too few fields", pid)
	}
	var sum time.Duration
	for _, field := range fields[11:15] { // utime, stime, cutime and cstime
		ticks, err := strconv.ParseInt(field, 10, 64)
		if err != nil {
			return 0, err
		}
		sum += time.Duration(ticks) * tick
	}
	return sum, nil
}

// driveGo is the driver of the Go library.
func driveGo(ctx context.Context, in io.Reader, out io.Writer) error {
	c, err := client.NewClient(client.Config{})
	if err != nil {
		return err
	}
	defer c.Close()
	return drive(in, out, func(thread int) error {
		if thread == inBurst {
			return c.Do(ctx, "go-pool", func(context.Context, *client.Hold) error { return nil }, client.Slots(burstSlots))
		}
		return c.Do(ctx, fmt.Sprint("go-", thread), func(context.Context, *client.Hold) error { return nil })
	})
}

// drive is the main loop of a driver. pair takes and releases one lock.
func drive(in io.Reader, out io.Writer, pair func(thread int) error) error {
	for {
		var threads, milliseconds int
		_, err := fmt.Fscanln(in, &threads, &milliseconds)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		end := time.Now().Add(time.Duration(milliseconds) * time.Millisecond)
		parts := make([][]string, threads)
		var g errgroup.Group
		for i := range parts {
			g.Go(func() error {
				if milliseconds == 0 {
					err := pair(inBurst)
					parts[i] = []string{fmt.Sprint(time.Since(end).Microseconds())}
					return err
				}
				for began := time.Now(); began.Before(end); began = time.Now() {
					err := pair(i)
					if err != nil {
						return err
					}
					parts[i] = append(parts[i], fmt.Sprint(time.Since(began).Microseconds()))
				}
				return nil
			})
		}
		if err := g.Wait(); err != nil {
			return err
		}
		fmt.Fprintln(out, strings.Join(slices.Concat(parts...), " "))
	}
}

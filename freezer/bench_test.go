package freezer

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"golang.org/x/sys/unix"
)

// BenchmarkFreeze freezes and thaws 5,000 sleeping processes in three ways, alternately: by
// signals, by their cgroup, and in the way of the Perl module Sys::FreezeThaw, called the
// original here. It reports medians in milliseconds. Metrics whose names end in "part" are
// fractions of the original's time in the same run. The guard starts before the freeze, and
// the metric "start-ms" has the time for that. "bare" is the time that the kernel alone needs
// to freeze and thaw the cgroup.
func BenchmarkFreeze(b *testing.B) {
	needIsolation(b)
	dir := newCgroup(b)
	startInCgroup(b, dir, "sleepers 5000")
	times := map[string][]time.Duration{}
	note := func(name string, since time.Time) time.Time {
		now := time.Now()
		times[name] = append(times[name], now.Sub(since))
		return now
	}
	// Run with the priority of the guard and the original. Otherwise the benchmark would
	// measure how long this process waits for a processor while 5,000 others wake up.
	if err := raisePriority(); err != nil {
		b.Fatal(err)
	}
	// A thaw wakes all processes. Before each measurement, wait until they have run and sleep
	// again. A process that has not run since the last thaw is cheaper to freeze and to thaw,
	// and would distort the result.
	asleep := func() {
		testwait.Until(b, "5,000 processes to sleep", func() bool {
			return !slices.ContainsFunc(cgroupPIDs(dir), func(pid int32) bool {
				s, err := procfs.Read(int(pid))
				return err == nil && s.State == 'R'
			})
		})
	}
	for b.Loop() {
		asleep()
		freeze, thaw := original(b)
		asleep()
		times["original-freeze"] = append(times["original-freeze"], freeze)
		times["original-thaw"] = append(times["original-thaw"], thaw)
		freeze, thaw = bare(b, dir)
		times["bare-freeze"] = append(times["bare-freeze"], freeze)
		times["bare-thaw"] = append(times["bare-thaw"], thaw)
		for name, target := range map[string]Target{"signals": Machine(), "cgroup": Cgroup(dir)} {
			asleep()
			at := time.Now()
			g := mustStart(b)
			at = note("start", at)
			_, err := g.Freeze(context.Background(), Order{Targets: []Target{target}})
			at = note(name+"-freeze", at)
			if err == nil {
				err = g.Thaw()
			}
			note(name+"-thaw", at)
			if err != nil {
				b.Fatal(err)
			}
		}
	}
	median := func(name string) float64 {
		slices.Sort(times[name])
		return float64(times[name][len(times[name])/2]) / float64(time.Millisecond)
	}
	for name := range times {
		b.ReportMetric(median(name), name+"-ms")
		if way, act, ok := strings.Cut(name, "-"); ok && way != "original" {
			b.ReportMetric(median(name)/median("original-"+act), name+"-part")
		}
	}
	both := func(way string) float64 { return median(way+"-freeze") + median(way+"-thaw") }
	for _, way := range []string{"signals", "cgroup", "bare"} {
		b.ReportMetric(both(way)/both("original"), way+"-part")
	}
	b.ReportMetric(0, "ns/op")
	for _, act := range []string{"-freeze", "-thaw"} {
		if took, limit := median("signals"+act), median("original"+act)/2; took > limit {
			b.Errorf("signals%s takes %.1f ms, want at most half of the original's time, %.1f ms", act, took, limit)
		}
	}
	if took, limit := both("signals"), both("original")/2; took > limit {
		b.Errorf("signals take %.1f ms, want at most half of the original's time, %.1f ms", took, limit)
	}
	// The limit is a tenth of the original's time, or 1.5 times the time of the kernel alone,
	// whichever is longer.
	if took, limit := both("cgroup"), max(both("original")/10, both("bare")*3/2); took > limit {
		b.Errorf("the cgroup takes %.1f ms, want at most %.1f (a tenth of the original) or %.1f (1.5 times the kernel alone)",
			took, both("original")/10, both("bare")*3/2)
	}
}

func startInCgroup(b testing.TB, dir, role string) *roleProcess {
	b.Helper()
	cmd := exec.Command("/bin/sh", "-c", fmt.Sprintf("echo $$ >%s/cgroup.procs && exec /proc/%d/exe", dir, os.Getpid()))
	cmd.Env = append(os.Environ(), roleVariable+"="+role)
	return startCommand(b, cmd)
}

// original measures Sys::FreezeThaw.
func original(b *testing.B) (freeze, thaw time.Duration) {
	b.Helper()
	// Run it with the priority of the guard, so that other programs on the machine do not
	// matter.
	out, err := exec.Command("chrt", "--rr", "1", "perl", "testdata/original.pl").Output()
	if err != nil {
		b.Skip("the original cannot be measured without perl and chrt: ", err)
	}
	var n int
	var f, t float64
	if _, err := fmt.Sscan(string(out), &n, &f, &t); err != nil || n < 5000 {
		b.Fatalf("the output of original.pl is %q (%v), want the times for at least 5000 processes", out, err)
	}
	return time.Duration(f * float64(time.Millisecond)), time.Duration(t * float64(time.Millisecond))
}

// bare measures "echo 1 >cgroup.freeze", until the kernel reports that all processes are
// frozen, and then "echo 0 >cgroup.freeze".
func bare(b *testing.B, dir string) (freeze, thaw time.Duration) {
	b.Helper()
	c, err := openCgroup(dir, nil)
	if err != nil {
		b.Fatal(err)
	}
	defer c.release()
	began := time.Now()
	if err := c.write("1"); err != nil {
		b.Fatal(err)
	}
	for !must(isFrozen(c.event)) {
		_, _ = unix.Poll([]unix.PollFd{{Fd: int32(c.event), Events: unix.POLLPRI}}, 20)
	}
	freeze = time.Since(began)
	began = time.Now()
	if err := c.write("0"); err != nil {
		b.Fatal(err)
	}
	return freeze, time.Since(began)
}

package checkpoint

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"hash/crc32"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
)

var benchSizes = flag.String("megabytes", "10,100", "memory of the processes in BenchmarkCheckpoint, in megabytes")

// leastRounds is the smallest number of rounds for a median. With this many, one or two slow
// rounds do not decide the median. If most rounds are slow, the machine is overloaded, and the
// baseline (plain CRIU) is slow too.
const leastRounds = 5

// fixedTime is the part of a checkpoint's time that does not depend on the size: the
// directory's fsync, and the end of the shell that runs CRIU.
const fixedTime = 50 * time.Millisecond

// BenchmarkCheckpoint checkpoints a running process twice in each round: once with CRIU alone,
// and once with this package. It also measures the disk and the checksum alone, with the same
// number of bytes. It reports medians, and their ratios:
//
//   - pause: the time for which CRIU stopped the process. The limit is 1.2 times that of CRIU
//     alone.
//   - gap: the longest time for which the process did not run. On a busy machine, this includes
//     waiting for a processor.
//   - total: the time of the whole checkpoint. CRIU alone does not wait until its images are on
//     the disk.
//   - safe: the time from when the images are complete until the file is on the disk. The
//     limit is twice the disk's time plus fixedTime. A longer time means that something other
//     than the disk is the bottleneck.
//   - disk: the time to write and fsync a file of the same size on the same disk.
//   - hash: the time of the checksum. The limit is half of the disk's time.
func BenchmarkCheckpoint(b *testing.B) {
	c := needCRIU(b)
	for size := range strings.SplitSeq(*benchSizes, ",") {
		b.Run(size+"MB", func(b *testing.B) {
			j := startRole(b, "memory", size)
			times := map[string][]time.Duration{}
			note := func(name string, d time.Duration) { times[name] = append(times[name], d) }
			plain := func() {
				j.gap(b) // start a new measurement
				since := time.Now()
				pause := plainDump(b, c, j.pid())
				note("criu-total", time.Since(since))
				note("criu-gap", j.gap(b))
				note("criu-pause", pause)
			}
			ours := func() {
				j.gap(b)
				since := time.Now()
				var copied time.Time
				file, r := j.save(b, func(o *Order) { o.Signal, o.Copied = 0, func() { copied = time.Now() } })
				note("total", time.Since(since))
				note("safe", time.Since(copied))
				note("gap", j.gap(b))
				note("pause", r.Pause)
				note("hash", measureChecksum(b, file))
				note("disk", measureDisk(b, j.path("bytes"), r.Size))
			}
			round := func() {
				if len(times["pause"])%2 == 0 {
					plain()
					ours()
				} else {
					ours()
					plain()
				}
			}
			for b.Loop() {
				round()
			}
			for len(times["pause"]) < leastRounds {
				round()
			}
			for name, all := range times {
				b.ReportMetric(float64(median(all).Microseconds())/1e3, name+"-ms")
			}
			ratio := func(name, of string) float64 { return float64(median(times[name])) / float64(median(times[of])) }
			for _, name := range []string{"pause", "gap", "total"} {
				b.ReportMetric(ratio(name, "criu-"+name), name+"-ratio")
			}
			b.ReportMetric(ratio("safe", "disk"), "safe-ratio")
			b.ReportMetric(ratio("hash", "disk"), "hash-ratio")
			b.ReportMetric(0, "ns/op")
			if r := ratio("pause", "criu-pause"); r > 1.2 {
				b.Errorf("the process was stopped for %.2f times as long as with CRIU alone, want at most 1.2", r)
			}
			if safe, disk := median(times["safe"]), median(times["disk"]); safe > 2*disk+fixedTime {
				b.Errorf("it took %v to write the file to the disk, want at most %v (twice the disk's own time of %v, plus %v)", safe, 2*disk+fixedTime, disk, fixedTime)
			}
			if r := ratio("hash", "disk"); r > 0.5 {
				b.Errorf("the checksum takes %.2f times as long as the disk, want at most 0.5", r)
			}
		})
	}
}

// measureDisk measures the time to write a new file of the given size, in bytes, until the
// file is on the disk.
func measureDisk(b *testing.B, path string, size int64) time.Duration {
	b.Helper()
	data := make([]byte, copyBuffer)
	_, _ = rand.NewChaCha8([32]byte{}).Read(data)
	since := time.Now()
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	for ; err == nil && size > 0; size -= int64(len(data)) {
		_, err = f.Write(data[:min(size, int64(len(data)))])
	}
	if err == nil {
		err = errors.Join(f.Sync(), f.Close(), os.Remove(path))
	}
	if err != nil {
		b.Fatal(err)
	}
	return time.Since(since)
}

// measureChecksum measures the time to read a file and to compute its checksum.
func measureChecksum(b *testing.B, path string) time.Duration {
	b.Helper()
	since := time.Now()
	f, err := os.Open(path)
	if err != nil {
		b.Fatal(err)
	}
	defer f.Close()
	if _, err := io.CopyBuffer(crc32.New(castagnoli), onlyReader{f}, make([]byte, copyBuffer)); err != nil {
		b.Fatal(err)
	}
	return time.Since(since)
}

// gap returns the longest time for which the process did not run since the last call of gap.
// The process must have the role "memory".
func (j *job) gap(tb testing.TB) time.Duration {
	tb.Helper()
	n := len(j.lines())
	_ = syscall.Kill(j.pid(), syscall.SIGUSR1)
	j.await(tb, "the process to print its gap", func() bool { return len(j.lines()) > n })
	fields := strings.Fields(j.lines()[n])
	us, err := strconv.Atoi(fields[len(fields)-1])
	if err != nil {
		tb.Fatal(err)
	}
	return time.Duration(us) * time.Microsecond
}

// plainDump checkpoints a process with CRIU alone. It returns how long CRIU stopped the
// process.
func plainDump(b *testing.B, c *CRIU, pid int) (pause time.Duration) {
	b.Helper()
	dir, err := os.MkdirTemp(b.TempDir(), "")
	if err != nil {
		b.Fatal(err)
	}
	defer os.RemoveAll(dir)
	out, err := exec.CommandContext(context.Background(), c.Path, "dump", "-t", strconv.Itoa(pid), "-D", dir, "-o", filepath.Join(dir, "log"),
		"--shell-job", "--leave-running").CombinedOutput()
	if err != nil {
		b.Fatal(fmt.Sprint(err, string(out)))
	}
	return readPause(dir)
}

func median(all []time.Duration) time.Duration {
	slices.Sort(all)
	return all[len(all)/2]
}

package process

import (
	"bytes"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/pidprobe"
)

// This file finds the subshells between lockersh and the process of --for, in /proc.

// forkedOnly is PF_FORKNOEXEC: the process has executed no program since its fork. See the column F
// of ps(1).
const forkedOnly = 0x40

// maxAncestors bounds the search for subshells, and so the length of an owner's name.
const maxAncestors = 32

// findLineage finds the subshells of p among the ancestors of this process. A subshell is a fork
// with the command line of p. That also identifies a subshell whose parent has ended. The result
// inside reports whether this process runs below p or below a subshell of p.
func findLineage(p pidprobe.Process) (l lineage, inside bool) {
	shell, err := procfs.Of(p.PID).Stat()
	isMain := err == nil && !isFork(shell, shell.Parent)
	l = lineage{p}
	pid := int32(os.Getppid())
	for range maxAncestors {
		stat, err := procfs.Of(pid).Stat()
		if err != nil || pid == p.PID {
			break
		}
		if isMain && isFork(stat, p.PID) && haveSame("cmdline", pid, p.PID) {
			if subshell, err := pidprobe.Lookup(pid); err == nil {
				l = slices.Insert(l, 1, subshell)
			}
		}
		pid = stat.Parent
	}
	return l, pid == p.PID || len(l) > 1
}

// isFork reports whether a process has executed no program since its fork. gVisor shows no flags, so there
// the process is compared with its supposed origin: each execve(2) puts new random addresses into auxv.
func isFork(process procfs.Stat, origin int32) bool {
	if procfs.IsGVisor() {
		return haveSame("auxv", process.PID, origin)
	}
	return process.Flags&forkedOnly != 0
}

// haveSame reports whether a file in /proc is equal for two processes. The file of an ended process counts as empty.
func haveSame(file string, a, b int32) bool {
	first, _ := os.ReadFile(procfs.Of(a).Path(file))
	second, _ := os.ReadFile(procfs.Of(b).Path(file))
	return bytes.Equal(first, second)
}

// inTurn returns the caller, and the shells above it that do nothing but wait for the caller. A lock
// of these shells covers the caller too.
func (l lineage) inTurn() lineage {
	first := len(l) - 1
	for first > 0 && waitsOnlyFor(l[first-1].PID, l[first].PID) {
		first--
	}
	return l[first:]
}

// waitsOnlyFor reports whether a shell has one child, and waits for the child's end or output.
func waitsOnlyFor(shell, child int32) bool {
	dir := procfs.Of(shell)
	// state returns where the shell sleeps ("0" if it runs), and how often it has gone to sleep.
	state := func() [2]string {
		wchan, _ := os.ReadFile(dir.Path("wchan"))
		sleeps, _ := dir.Status("voluntary_ctxt_switches")
		return [2]string{string(wchan), sleeps}
	}
	for range 50 {
		before := state()
		if !slices.Equal(dir.Children(), []int{int(child)}) {
			return false
		}
		if wchan := before[0]; wchan != "0" && state() == before {
			return wchan == "do_wait" || strings.HasSuffix(wchan, "pipe_read") || wchan == "pipe_wait" // its name up to Linux 5.4
		}
		time.Sleep(10 * time.Millisecond) // the shell has just forked, and has not gone to sleep yet
	}
	return false
}

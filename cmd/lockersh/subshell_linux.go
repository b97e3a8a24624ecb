package main

import (
	"bytes"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/internal/procfs"
	"github.com/lockerd/lockerd/pidprobe"
)

// forkedOnly is PF_FORKNOEXEC: the process has executed no program since its fork. See the column F
// of ps(1).
const forkedOnly = 0x40

// maxAncestors bounds the search for subshells, and so the length of an owner's name.
const maxAncestors = 32

// findLineage finds the subshells of p among the ancestors of this process. A subshell is a fork
// with the command line of p. That also identifies a subshell whose parent has ended. The result
// inside reports whether this process runs below p or below a subshell of p.
func findLineage(p pidprobe.Process) (l lineage, inside bool) {
	cmdline := func(pid int32) []byte {
		b, _ := os.ReadFile(procfs.Of(pid).Path("cmdline")) // empty if the process has ended
		return b
	}
	shell, err := procfs.Of(p.PID).Stat()
	isMain := err == nil && shell.Flags&forkedOnly == 0
	l = lineage{p}
	pid := int32(os.Getppid())
	for range maxAncestors {
		stat, err := procfs.Of(pid).Stat()
		if err != nil || pid == p.PID {
			break
		}
		if isMain && stat.Flags&forkedOnly != 0 && bytes.Equal(cmdline(pid), cmdline(p.PID)) {
			if subshell, err := pidprobe.Lookup(pid); err == nil {
				l = slices.Insert(l, 1, subshell)
			}
		}
		pid = stat.Parent
	}
	return l, pid == p.PID || len(l) > 1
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
	for range 50 {
		if !slices.Equal(dir.Children(), []int{int(child)}) {
			return false
		}
		if wchan, _ := os.ReadFile(dir.Path("wchan")); string(wchan) != "0" {
			return string(wchan) == "do_wait" || strings.HasSuffix(string(wchan), "pipe_read")
		}
		time.Sleep(10 * time.Millisecond) // the shell has just forked, and has not gone to sleep yet
	}
	return false
}

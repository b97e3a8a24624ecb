package pidprobe

import (
	"bytes"
	"hash/fnv"
	"strconv"
	"sync"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// A birth is a text that distinguishes a process from others with the same pid. A [Server] sends it
// to a [Client]. A birth has two parts: the start time in clock ticks, and a hash. The hash covers
// the boot id, the pid namespace and the time namespace, because a start time and a pid are
// valid only within one boot and these namespaces.
//
//	1195000.9f3c21aa
//
// The client sends the birth back unchanged. A server compares the start times only if the hash
// in the birth equals the server's own hash, because the same process shows a different start
// time in each time namespace (time_namespaces(7)).
//
// Until it has a birth, a client may send how many milliseconds ago its wait began.
//
//	age.2500

// agePrefix begins the age of a wait.
const agePrefix = "age."

// maxBirth is the length of the longest birth, in bytes.
const maxBirth = 20 + 1 + 8

// birth returns the birth of a process, or "" if the start time or the boot id is not known.
func (p Process) birth() string {
	if p.Start == 0 || birthSuffix() == "" {
		return ""
	}
	return strconv.FormatUint(p.Start, 10) + birthSuffix()
}

// hasOtherBirth reports whether a birth, which a client has sent, certainly belongs to an
// earlier process with p's pid. p must be the process that has the pid now.
func (p Process) hasOtherBirth(birth []byte) bool {
	suffix := birthSuffix()
	ticks, ok := bytes.CutSuffix(birth, []byte(suffix))
	if !ok || suffix == "" || len(birth) > maxBirth || p.Start == 0 {
		return false
	}
	start, err := strconv.ParseUint(string(ticks), 10, 64)
	return err == nil && start != 0 && start != p.Start
}

// birthSuffix is the hash part of all births made here, with the dot before it. It is "" if the
// boot id cannot be read.
var birthSuffix = sync.OnceValue(func() string {
	here := Here()
	if here == "" {
		return ""
	}
	// On a kernel without time namespaces the file is missing, and nothing needs to be added.
	if inode, err := procfs.Self.Namespace("time"); err == nil {
		here += "/" + strconv.FormatUint(inode, 10)
	}
	h := fnv.New32a()
	_, _ = h.Write([]byte(here))
	const hex = 16
	sum := strconv.FormatUint(1<<32|uint64(h.Sum32()), hex) // keeps leading zeros
	return "." + sum[1:]
})

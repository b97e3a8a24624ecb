package fact

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// Limits of [Writes]. The sizes are in bytes.
const (
	MaxMounts = 32
	MaxPath   = 512
	MaxDevice = len("4294967295:4294967295")
	MaxSource = 255
)

// A Mount names a file system. Unlike a path, it means the same in all mount namespaces of a host.
type Mount struct {
	Device string // MAJOR:MINOR, as in proc_pid_mountinfo(5)
	Source string // tells the file system from a later one with the same Device; "" if unknown
}

// NewMount makes one short word of ASCII from the source, which every protocol can carry. So compare a Mount only
// with another result of NewMount.
func NewMount(device, source string) Mount {
	var word []byte
	for _, b := range []byte(source) {
		if b <= ' ' || b > '~' {
			word = fmt.Appendf(word, "%%%02X", b)
		} else {
			word = append(word, b)
		}
	}
	return Mount{Device: device, Source: string(word[:min(len(word), MaxSource)])}
}

// Valid reports whether m has a device, and is a result of [NewMount].
func (m Mount) Valid() bool {
	major, minor, _ := strings.Cut(m.Device, ":")
	_, majorErr := strconv.ParseUint(major, 10, 32)
	_, minorErr := strconv.ParseUint(minor, 10, 32)
	return majorErr == nil && minorErr == nil && len(m.Device) <= MaxDevice && m == NewMount(m.Device, m.Source)
}

// WritesKind says how the holder knows of its job's writes, and whether they keep the lock.
type WritesKind string

// The values of WritesKind.
const (
	WritesRisked WritesKind = "risked" // the lock may move while writes are pending
	WritesSeen   WritesKind = "seen"   // the job was seen to write to the mounts, and may write to others too
	WritesNamed  WritesKind = "named"  // the user has named the job's files
)

// rank is 0 for an unknown kind.
func (k WritesKind) rank() int {
	return slices.Index([]WritesKind{WritesRisked, WritesSeen, WritesNamed}, k) + 1
}

// Valid reports whether k is one of the constants.
func (k WritesKind) Valid() bool { return k.rank() > 0 }

// Writes describes a job's writes to network file systems. Nobody changes the elements of Mounts.
type Writes struct {
	Kind       WritesKind
	Path       string  `json:",omitempty"` // one place that the job writes to, in its own mount namespace
	Mounts     []Mount `json:",omitempty"`
	Incomplete bool    `json:",omitempty"` // a file system that was named or seen is missing from Mounts
}

// KeepLock reports whether the lock of a killed job must wait for these writes.
func (w Writes) KeepLock() bool { return w.Kind == WritesNamed || w.Kind == WritesSeen }

// With adds another statement about the same job. It takes nothing back, because earlier writes may still be pending.
// So statements may be repeated, and may overtake each other.
func (w Writes) With(more Writes) Writes {
	if more.Kind.rank() > w.Kind.rank() {
		w.Kind, w.Path = more.Kind, more.Path
	}
	namesNone := more.KeepLock() && len(more.Mounts) == 0
	w.Incomplete = w.Incomplete || more.Incomplete || namesNone
	for _, m := range more.Mounts {
		switch {
		case slices.Contains(w.Mounts, m):
		case len(w.Mounts) == MaxMounts:
			w.Incomplete = true
		default:
			w.Mounts = append(slices.Clip(w.Mounts), m)
		}
	}
	return w
}

// Check checks the kind and the mounts of a statement.
func (w Writes) Check() error {
	switch {
	case !w.Kind.Valid():
		return errors.New("the kind of writes must be named, seen or risked")
	case len(w.Mounts) > MaxMounts:
		return fmt.Errorf("a hold can name at most %d mounts", MaxMounts)
	case slices.ContainsFunc(w.Mounts, func(m Mount) bool { return !m.Valid() }):
		return fmt.Errorf("a mount needs a device of the form MAJOR:MINOR, and its source can have at most %d visible ASCII characters", MaxSource)
	}
	return nil
}

// Devices returns the devices of the mounts. It returns none unless it has them all.
func (w Writes) Devices() (devices []string) {
	for _, m := range w.Mounts {
		if !w.Incomplete && !slices.Contains(devices, m.Device) {
			devices = append(devices, m.Device)
		}
	}
	return devices
}

package netfs

import (
	"fmt"
	"slices"

	"golang.org/x/sys/unix"
)

// deviceName has the form of proc_pid_mountinfo(5).
func deviceName(device uint64) string {
	return fmt.Sprintf("%d:%d", unix.Major(device), unix.Minor(device))
}

// Devices names the file systems that [Files.Flush] would wait for, as [Sync] takes them.
func (f Files) Devices(t *Task) (devices []string, err error) {
	for _, path := range f.Paths {
		root, err := resolve(path, t.Visit)
		if err != nil {
			return nil, err
		}
		m, local, err := root.mount()
		if err != nil {
			return nil, err
		}
		if !local {
			devices = append(devices, deviceName(m.Dev))
		}
	}
	for _, s := range f.Streams {
		if s.Writes {
			devices = append(devices, deviceName(s.device))
		}
	}
	slices.Sort(devices)
	return slices.Compact(devices), nil
}

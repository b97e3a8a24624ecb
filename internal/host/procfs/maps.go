package procfs

import (
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"
)

// Mapping is a file that a process has mapped with MAP_SHARED.
type Mapping struct {
	Link          string // leads to the file, from the process's directory in /proc
	Device, Inode uint64
	Path          string // as in proc_pid_maps(5), so it may end in " (deleted)"
	Writable      bool
}

// SharedMappings returns nothing for a process that has ended, or that this user may not examine.
func (d Dir) SharedMappings() (all []Mapping) {
	text, _ := os.ReadFile(d.Path("maps"))
	for line := range strings.Lines(string(text)) {
		m, ok := parseMapping(line)
		if ok {
			all = append(all, m)
		}
	}
	return all
}

// parseMapping reads a line of proc_pid_maps(5). ok is false for other mappings than shared files.
func parseMapping(line string) (m Mapping, ok bool) {
	head, path, isFile := strings.Cut(strings.TrimSuffix(line, "\n"), " /")
	if !isFile || !strings.Contains(head, "s ") {
		return m, false
	}
	var from, to, offset, inode uint64
	var major, minor uint32
	var rights string
	_, err := fmt.Sscanf(head, "%x-%x %s %x %x:%x %d", &from, &to, &rights, &offset, &major, &minor, &inode)
	if err != nil {
		return m, false
	}
	return Mapping{
		Link: fmt.Sprintf("map_files/%x-%x", from, to), Device: unix.Mkdev(major, minor), Inode: inode,
		Path: "/" + path, Writable: strings.Contains(rights, "w"),
	}, true
}

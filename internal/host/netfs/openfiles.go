package netfs

import (
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/rules/ident"
)

// openFiles are the files of one file system that processes of this user have open.
type openFiles struct {
	seen     map[identity]bool
	complete bool
}

func (o openFiles) mayInclude(id identity) bool { return !o.complete || o.seen[id] }

// findOpenFiles leaves out the processes that close their /proc even to their own user, such as ssh-agent. It
// never asks a server of NFS.
func findOpenFiles(device uint64) openFiles {
	pids, err := procfs.PIDs()
	if err != nil || !seesWholeHost(pids) {
		return openFiles{}
	}
	return openFilesOf(pids, device)
}

func openFilesOf(pids []int, device uint64) openFiles {
	mounts, _ := procfs.Self.Mounts() // they only save looks
	elsewhere := make(map[int]bool)
	for _, m := range mounts {
		elsewhere[m.ID] = m.Dev != device
	}
	seen := make(map[identity]bool)
	for _, pid := range pids {
		process := procfs.Of(pid)
		for _, m := range process.SharedMappings() { // a mapping keeps its file open without a descriptor
			seen[identity{m.Device, m.Inode}] = true
		}
		fds, _ := process.FDs()
		for _, fd := range fds {
			id, err := openedBy(process, fd, elsewhere)
			switch {
			case err == nil:
				seen[id] = true
			case isStillOpen(process, fd) && !procfs.Gone(err): // it is hidden, as below sg
				return openFiles{}
			}
		}
	}
	return openFiles{seen, true}
}

// openedBy returns the zero value for a pipe or a socket, and for a file on one of the mounts elsewhere.
func openedBy(process procfs.Dir, fd int, elsewhere map[int]bool) (identity, error) {
	name, err := os.Readlink(process.FDPath(fd))
	if err != nil || !strings.HasPrefix(name, "/") {
		return identity{}, err
	}
	_, mount, ok := process.FDInfo(fd)
	if ok && elsewhere[mount] {
		return identity{}, nil
	}
	found, err := lookThrough(process.FDPath(fd))
	return found.identity, err
}

// isStillOpen is needed because the links of a process that has just ended give EACCES too.
func isStillOpen(process procfs.Dir, fd int) bool {
	fds, _ := process.FDs()
	return slices.Contains(fds, fd)
}

// seesWholeHost returns false in a container, which may share its mounts with other processes of this user. A container
// with a node of its own is a host.
func seesWholeHost(pids []int) bool {
	namespace, _ := procfs.Self.Namespace("pid")
	if strconv.FormatUint(namespace, 10) == ident.HostNamespace {
		return true
	}
	return slices.ContainsFunc(pids, func(pid int) bool { return procfs.Of(pid).Name() == "lockerd" })
}

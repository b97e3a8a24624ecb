package checkpoint

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// namelessRefusals are the errors of CRIU that refuse an open file without naming its descriptor. Each kind
// is the beginning of a result of kindOfFile.
var namelessRefusals = []struct{ text, kind string }{
	{"Connected TCP socket", "TCP"},
	{"Can't dump half of stream unix connection", "UNIX"},
	{"External socket is used", "UNIX"},
	{"anon_inode:[io_uring]", "anon_inode:[io_uring]"},
	{"pidfd pid", "anon_inode:[pidfd]"},
}

// nameInherited adds the descriptors of the refused kind that the job's eldest process may have inherited. The
// user cannot find these in the job's own code.
func (e *Error) nameInherited(root int) *Error {
	for _, r := range namelessRefusals {
		if !slices.ContainsFunc(e.Log, func(line string) bool { return strings.Contains(line, r.text) }) {
			continue
		}
		var numbers, redirections []string
		for _, fd := range inheritedOfKind(root, r.kind) {
			numbers, redirections = append(numbers, strconv.Itoa(fd)), append(redirections, redirectionOf(fd))
		}
		if len(numbers) > 0 {
			e.err = fmt.Errorf("%w; the cause may be the inherited descriptor %s: if so, start the job with %s", e.err, strings.Join(numbers, " or "), strings.Join(redirections, " "))
			break
		}
	}
	return e
}

// redirectionOf returns the words with which a shell keeps a descriptor from a command.
func redirectionOf(fd int) string {
	switch fd {
	case unix.Stdin:
		return "</dev/null"
	case unix.Stdout, unix.Stderr:
		return fmt.Sprintf("%d>>FILE", fd)
	}
	return fmt.Sprintf("%d>&-", fd)
}

// inheritedOfKind returns the first few descriptors of a kind that survive an exec, or that the parent has too.
// Node, for example, marks its inherited descriptors as close-on-exec.
func inheritedOfKind(pid int, kind string) (fds []int) {
	p, err := readProcess(pid)
	if err != nil {
		return nil
	}
	proc, parent := procfs.Of(pid), procfs.Of(p.parent)
	files, _ := proc.OpenFiles() // empty if the process has ended
	for fd, name := range files {
		if !strings.HasPrefix(kindOfFile(proc.FDPath(fd), name), kind) {
			continue
		}
		flags, _, ok := proc.FDInfo(fd)
		parents, _ := os.Readlink(parent.FDPath(fd)) // empty if the parent lacks it
		if ok && flags&unix.O_CLOEXEC == 0 || parents == name {
			fds = append(fds, fd)
		}
	}
	slices.Sort(fds)
	return fds[:min(len(fds), maxAdviceNames)]
}

// kindOfFile returns the protocol of a socket, such as TCPv6 or UNIX-STREAM. For other files it returns
// name, which is the target of their link in /proc.
func kindOfFile(link, name string) string {
	if !strings.HasPrefix(name, "socket:") {
		return name
	}
	var protocol [64]byte
	_, _ = unix.Getxattr(link, "system.sockprotoname", protocol[:]) // after an error, it stays empty
	return unix.ByteSliceToString(protocol[:])
}

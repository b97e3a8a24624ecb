package job

import (
	"bufio"
	"os"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// podmanHelpers keep the namespaces, networks and files of rootless containers. They end with those, or never.
var podmanHelpers = []string{"podman pause", "slirp4netns", "pasta", "pasta.avx2", "passt.avx2", "rootlessport", "aardvark-dns", "fuse-overlayfs"}

func podmanRoleOf(pid int) podmanRole {
	dir := procfs.Of(pid)
	name := dir.Name()
	return podmanRole{
		conmon:    name == "conmon",
		removes:   name == "conmon" && slices.Contains(dir.Args(), "--rm"), // an argument of its exit command
		stoppable: name == "conmon" && isStoppable(dir.Args()),
		idle:      slices.Contains(podmanHelpers, name) || name == "catatonit" && slices.Equal(dir.Args(), []string{"catatonit", "-P"}),
	}
}

// isAttached reports whether a client is connected to conmon's socket "attach", or cannot be yet. The
// arguments of conmon are the same for a detached container.
func isAttached(conmon int) bool {
	dir, sockets := procfs.Of(conmon), make(map[string]bool)
	if slices.ContainsFunc(dir.Children(), func(pid int) bool { return sessionOf(pid) == conmon }) {
		return true // the runtime still creates the container, which gets a session of its own
	}
	if slices.ContainsFunc(dir.Args(), func(arg string) bool { return arg == "passthrough" || arg == "passthrough-tty" }) {
		return hasClient(conmon) // with this log driver, conmon has no socket
	}
	files, _ := dir.OpenFiles()
	for _, name := range files {
		sockets[name] = true
	}
	table, err := os.Open(dir.Path("net/unix"))
	if err != nil {
		return false
	}
	defer table.Close()
	const state, inode, connected = 5, 6, "03" // proc_net(5)
	for lines := bufio.NewScanner(table); lines.Scan(); {
		f := strings.Fields(lines.Text())
		if len(f) > inode && f[state] == connected && strings.HasSuffix(lines.Text(), "/attach") && sockets["socket:["+f[inode]+"]"] {
			return true
		}
	}
	return false
}

// hasClient reports whether the podman that has started a conmon may still run. With -d, it ends at once.
func hasClient(conmon int) bool {
	stat, err := procfs.Read(conmon)
	return err == nil && slices.ContainsFunc(below(os.Getpid(), func(pid int) bool { return pid == conmon }), func(p process) bool {
		return p.start <= stat.Start && p.name() == "podman"
	})
}

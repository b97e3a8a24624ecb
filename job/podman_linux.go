package job

import (
	"bufio"
	"os"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/internal/procfs"
)

func podmanRoleOf(pid int) podmanRole {
	dir := procfs.Of(pid)
	name := dir.Name()
	return podmanRole{
		monitor: name == "conmon",
		idle:    name == "podman pause" || name == "catatonit" && slices.Equal(dir.Args(), []string{"catatonit", "-P"}),
	}
}

// isAttached reports whether a client is connected to conmon's socket "attach", or cannot be yet. The
// arguments of conmon are the same for a detached container.
func isAttached(monitor int) bool {
	dir, sockets := procfs.Of(monitor), make(map[string]bool)
	if slices.ContainsFunc(dir.Children(), func(pid int) bool { return sessionOf(pid) == monitor }) {
		return true // the runtime still creates the container, which gets a session of its own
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

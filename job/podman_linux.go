package job

import (
	"bufio"
	"os"
	"strings"

	"github.com/lockerd/lockerd/internal/procfs"
)

// isMonitor reports whether a process is conmon, which Podman starts as the parent of each container.
func isMonitor(pid int) bool { return procfs.Of(pid).Name() == "conmon" }

// isAttached reports whether a client is connected to conmon's socket "attach". The arguments of
// conmon are the same for a detached container.
func isAttached(monitor int) bool {
	dir, sockets := procfs.Of(monitor), make(map[string]bool)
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

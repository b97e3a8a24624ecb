package checkpoint

import (
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

type fileID struct{ device, inode uint64 }

func idOf(info fs.FileInfo) fileID {
	st := info.Sys().(*syscall.Stat_t)
	return fileID{uint64(st.Dev), st.Ino}
}

// mapping is a file that a process has mapped with MAP_SHARED.
type mapping struct {
	link     string // leads to the file, from the process's directory in /proc
	id       fileID
	path     string // as in proc_pid_maps(5), so it may end in " (deleted)"
	writable bool
}

// sharedMappings returns nothing for a process that has ended.
func sharedMappings(pid int) (all []mapping) {
	text, _ := os.ReadFile(procfs.Of(pid).Path("maps"))
	for line := range strings.Lines(string(text)) {
		if m, ok := parseMapping(line); ok {
			all = append(all, m)
		}
	}
	return all
}

// parseMapping reads a line of proc_pid_maps(5). ok is false for other mappings than shared files.
func parseMapping(line string) (m mapping, ok bool) {
	head, path, isFile := strings.Cut(strings.TrimSuffix(line, "\n"), " /")
	if !isFile || !strings.Contains(head, "s ") {
		return m, false
	}
	var from, to, offset, inode uint64
	var major, minor uint32
	var rights string
	if _, err := fmt.Sscanf(head, "%x-%x %s %x %x:%x %d", &from, &to, &rights, &offset, &major, &minor, &inode); err != nil {
		return m, false
	}
	return mapping{
		link: fmt.Sprintf("map_files/%x-%x", from, to), id: fileID{unix.Mkdev(major, minor), inode},
		path: "/" + path, writable: strings.Contains(rights, "w"),
	}, true
}

// shmUsers returns a pid for each file that is shared memory of a process, apart from the given ones.
func shmUsers(all table, except []process) map[fileID]int {
	users := map[fileID]int{}
	for pid := range all {
		if slices.ContainsFunc(except, func(p process) bool { return p.pid == pid }) {
			continue
		}
		for _, m := range sharedMappings(pid) {
			users[m.id] = pid
		}
	}
	return users
}

// hostUsers is the inode of the host's own user namespace (PROC_USER_INIT_INO in include/linux/proc_ns.h).
const hostUsers = 0xEFFFFFFD

// checkMemfds refuses a job that CRIU has saved wrongly. In a user namespace, CRIU may not follow the links in
// map_files, and takes a mapped memfd for anonymous memory (vma_get_mapfile_user in its proc_parse.c). After a
// restart, the mapping and the descriptor would have separate contents. A memfd without a name is CRIU's own.
func checkMemfds(root int) error {
	users, err := procfs.Self.Namespace("user")
	if err != nil || users == hostUsers {
		return nil
	}
	pids, err := Processes(root)
	for _, pid := range pids {
		for _, m := range sharedMappings(pid) {
			name, isMemfd := strings.CutPrefix(strings.TrimSuffix(m.path, " (deleted)"), "/memfd:")
			if isMemfd && name != "" {
				return fail(Env, syscall.EOPNOTSUPP, "process %d has mapped the memfd %q, and CRIU cannot save that in a user namespace, "+
					"such as that of a continued job: checkpoints work again when the job has closed the memfd", pid, name)
			}
		}
	}
	return err
}

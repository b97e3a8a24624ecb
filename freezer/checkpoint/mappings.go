package checkpoint

import (
	"io/fs"
	"slices"
	"strings"
	"syscall"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

type fileID struct{ device, inode uint64 }

func idOf(info fs.FileInfo) fileID {
	st := info.Sys().(*syscall.Stat_t)
	return fileID{uint64(st.Dev), st.Ino}
}

func mappedID(m procfs.Mapping) fileID { return fileID{m.Device, m.Inode} }

// shmUsers returns a pid for each file that is shared memory of a process, apart from the given ones.
func shmUsers(all table, except []process) map[fileID]int {
	users := map[fileID]int{}
	for pid := range all {
		if slices.ContainsFunc(except, func(p process) bool { return p.pid == pid }) {
			continue
		}
		for _, m := range procfs.Of(pid).SharedMappings() {
			users[mappedID(m)] = pid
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
		for _, m := range procfs.Of(pid).SharedMappings() {
			name, isMemfd := strings.CutPrefix(strings.TrimSuffix(m.Path, " (deleted)"), "/memfd:")
			if isMemfd && name != "" {
				return fail(Env, syscall.EOPNOTSUPP, "process %d has mapped the memfd %q, and CRIU cannot save that in a user namespace, "+
					"such as that of a continued job: checkpoints work again when the job has closed the memfd", pid, name)
			}
		}
	}
	return err
}

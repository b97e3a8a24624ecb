package checkpoint

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

type scope string

const (
	scopeTree    scope = "tree"
	scopeProcess scope = "process"
	scopeGroup   scope = "group"
	scopeSession scope = "session"
)

// Target names the processes to checkpoint. CRIU always saves a process with all its
// descendants. A target that is not exactly such a tree is refused.
type Target struct {
	scope scope
	id    int
}

// Tree is a process with all its descendants.
func Tree(pid int) Target { return Target{scopeTree, pid} }

// Single is a process that has no children.
func Single(pid int) Target { return Target{scopeProcess, pid} }

// Group is a process group (setpgid(2)).
func Group(pgid int) Target { return Target{scopeGroup, pgid} }

// Session is a session (setsid(2)).
func Session(sid int) Target { return Target{scopeSession, sid} }

func (t Target) String() string { return fmt.Sprintf("%s %d", t.scope, t.id) }

// resolve returns the eldest process of a target, and all its processes. It fails if they
// cannot be checkpointed.
func (t Target) resolve(all table) (root int, members []process, err error) {
	if t.scope == "" || t.id <= 1 {
		return 0, nil, fail(Args, syscall.EINVAL, "%d is not the id of a process, group or session that can be checkpointed: ids begin at 2", t.id)
	}
	root = t.id
	belongs := func(p process) bool {
		switch t.scope {
		case scopeProcess:
			return p.pid == root
		case scopeGroup:
			return p.group == t.id
		case scopeSession:
			return p.session == t.id
		}
		return true
	}
	if t.scope == scopeGroup || t.scope == scopeSession {
		if root, err = t.eldest(all, belongs); err != nil {
			return 0, nil, err
		}
	}
	if !all[root].lives() {
		return 0, nil, fail(Args, syscall.ESRCH, "there is no process %d", root)
	}
	if root, err = rootToSave(all, root); err != nil {
		return 0, nil, err
	}
	if all.descends(os.Getpid(), root) {
		return 0, nil, fail(Args, syscall.EINVAL, "%v includes the program that makes the checkpoint, so it cannot be checkpointed: make the checkpoint from a process that does not belong to it", t)
	}
	for pid, p := range all {
		if !all.descends(pid, root) {
			continue
		}
		if !belongs(p) && p.lives() {
			return 0, nil, fail(Args, syscall.EINVAL,
				"process %[1]d descends from %[2]d but does not belong to the %[3]s, and CRIU saves only whole trees: checkpoint the tree of %[2]d", pid, root, t.scope)
		}
		if tracer, _ := procfs.Of(pid).Status("TracerPid"); tracer != "" && tracer != "0" {
			return 0, nil, fail(Temp, syscall.EBUSY, "process %d is traced by %s", pid, tracer)
		}
		if where := wrongNamespace(pid, root); where != "" && p.lives() {
			return 0, nil, fail(Env, syscall.EOPNOTSUPP, "process %d is in %s, so it could not be restarted from a checkpoint", pid, where)
		}
		if p.session == 0 && p.lives() {
			return 0, nil, fail(Env, syscall.EOPNOTSUPP, "the session of process %d began outside our pid namespace, and CRIU cannot save such a session: start the job with setsid(1)", pid)
		}
		members = append(members, p)
	}
	slices.SortFunc(members, func(a, b process) int { return a.pid - b.pid })
	return root, members, nil
}

// namespaces lists the namespaces that each process must share with us, or with the eldest process.
// In some cases CRIU would save a process of another namespace, but the restart would fail. For
// example, CRIU records the pids of the other pid namespace, and these may be in use in ours.
var namespaces = []struct {
	name   string
	eldest bool   // compare with the eldest process, and not with us
	say    string // describes the wrong namespace in an error
}{
	{"pid", false, "another pid namespace than this program (for example that of a container, or of cr_restart --no-restore-pid)"},
	{"mnt", false, "another mount namespace than this program (for example that of a container, or of a service with PrivateTmp)"},
	{"net", true, "another network namespace than the eldest process"},
}

// wrongNamespace describes the wrong namespace that a process is in. It returns "" if there is
// none, or if /proc does not tell.
func wrongNamespace(pid, eldest int) string {
	for _, ns := range namespaces {
		with := os.Getpid()
		if ns.eldest {
			with = eldest
		}
		want, err := procfs.Of(with).Namespace(ns.name)
		if err != nil {
			continue
		}
		got, err := procfs.Of(pid).Namespace(ns.name)
		if err != nil || got == want {
			continue
		}
		if first, err := procfs.Of(1).Namespace(ns.name); ns.name == "mnt" && err == nil && got == first {
			return "the host's mount namespace, but this program is in another one, like every service with PrivateTmp or ProtectSystem (see deploy/lockerd.service.d/jobs.conf)"
		}
		return ns.say
	}
	return ""
}

// eldest returns the process of the group or session from which all its other processes descend.
func (t Target) eldest(all table, belongs func(process) bool) (root int, err error) {
	for pid, p := range all {
		if !belongs(p) || !p.lives() {
			continue
		}
		if parent, ok := all[p.parent]; ok && belongs(parent) {
			continue
		}
		if root != 0 {
			a, b := min(root, pid), max(root, pid)
			if p.parent == all[root].parent && p.parent > 1 {
				return 0, fail(Args, syscall.EINVAL, "the %[1]s %[2]d has no eldest process: %[3]d and %[4]d are both children of %[5]d: checkpoint the tree of %[5]d",
					t.scope, t.id, a, b, p.parent)
			}
			return 0, fail(Args, syscall.EINVAL, "the %s %d has no eldest process: neither %d nor %d descends from the other", t.scope, t.id, a, b)
		}
		root = pid
	}
	if root == 0 {
		return 0, fail(Args, syscall.ESRCH, "there is no process in %v", t)
	}
	return root, nil
}

// frozenCgroup searches the process's cgroup and then that cgroup's ancestors, and returns the
// directory of the first frozen one, or "". CRIU must be told about a frozen cgroup, or it waits in
// vain for the process to stop.
func frozenCgroup(pid int) (dir string, err error) {
	path, err := procfs.Of(pid).Cgroup()
	if err != nil {
		return "", err
	}
	for path != "" && path != "/" {
		for _, mount := range []string{"/sys/fs/cgroup", "/sys/fs/cgroup/unified"} {
			dir := filepath.Join(mount, path)
			state, err := os.ReadFile(filepath.Join(dir, "cgroup.freeze"))
			if err != nil && !errors.Is(err, os.ErrNotExist) {
				return "", err
			}
			if strings.TrimSpace(string(state)) == "1" {
				return dir, nil
			}
		}
		path = filepath.Dir(path)
	}
	return "", nil
}

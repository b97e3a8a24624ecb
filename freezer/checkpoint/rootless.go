package checkpoint

import (
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	criucore "github.com/checkpoint-restore/go-criu/v8/crit/images/criu-core"
	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/criugrant"
	"github.com/lockerd/lockerd/internal/host/procfs"
)

// rootless reports whether we run as an ordinary user. CRIU then has only CAP_CHECKPOINT_RESTORE (see
// package criugrant), so it can trace only that user's processes, and can create no namespace.
func rootless() bool { return os.Geteuid() != 0 }

// privilegeArguments returns the options that CRIU needs for our user.
func privilegeArguments() []string {
	if rootless() {
		return []string{"--unprivileged"}
	}
	return nil
}

// checkRight returns [ErrNoRight] unless we may save and restore processes with the given program.
func checkRight(criu string) error {
	if !rootless() {
		return nil
	}
	if lack := criugrant.Check(criu); lack != nil {
		return fail(Env, syscall.EPERM, "%w: %w", ErrNoRight, lack)
	}
	return nil
}

// needsRoot returns the error for a feature that an ordinary user lacks.
func needsRoot(format string, args ...any) error {
	return fail(Env, syscall.EPERM, "%s, which only root can do", fmt.Sprintf(format, args...))
}

// checkRootless refuses what CRIU cannot do without root, before it has stopped any process.
func (o *Order) checkRootless(members []process) error {
	if o.TCP == TCPRestore {
		return needsRoot("the checkpoint is to restore TCP connections")
	}
	for _, p := range members {
		if why := obstacle(procfs.Of(p.pid)); why != "" && p.lives() {
			return fail(Env, syscall.EPERM, "process %d (%s) %s, so only root can checkpoint it", p.pid, procfs.Of(p.pid).Name(), why)
		}
	}
	return nil
}

// obstacle says why an ordinary user's CRIU cannot trace a process. It returns "" if it finds no
// reason, also for a process that has ended meanwhile.
func obstacle(p procfs.Dir) string {
	for _, own := range []struct {
		field, say string
		id         int
	}{{"Uid", "runs as user ", os.Geteuid()}, {"Gid", "runs with group ", os.Getegid()}} {
		ids, _ := p.Status(own.field)
		for id := range strings.FieldsSeq(ids) {
			if id != fmt.Sprint(own.id) {
				return own.say + id
			}
		}
	}
	if set, _ := p.Status("CapPrm"); strings.Trim(set, "0") != "" {
		return "has capabilities"
	}
	// CRIU suspends a filter while its code runs in the process. That takes CAP_SYS_ADMIN.
	if mode, _ := p.Status("Seccomp"); mode != "" && mode != "0" {
		return "has a seccomp filter, as in a container or in a unit with SystemCallFilter"
	}
	if _, err := os.Readlink(p.Path("exe")); errors.Is(err, os.ErrPermission) {
		return "hides its memory (PR_SET_DUMPABLE)"
	}
	return ""
}

// checkRootless refuses a restart that needs more than CRIU's capability.
func (p *Plan) checkRootless(m *Manifest, leaders []missingLeader) error {
	switch {
	case p.NewPIDs:
		return needsRoot("the restart is to create a pid namespace")
	case len(leaders) > 0:
		return needsRoot("the restart has to replace process %d, the leader of the job's session or group", leaders[0].PID)
	case TCP(m.TCP) == TCPRestore:
		return needsRoot("the restart has to restore TCP connections")
	}
	return nil
}

// editCredentials gives the saved threads our groups and our bounding set, and no capabilities, as
// if we had started the job. These may differ between hosts and logins. Without root, CRIU cannot
// change them, and hangs when it fails to (restore_creds in its pie/restorer.c).
func editCredentials(dir string, m *Manifest) error {
	securebits, err := unix.PrctlRetInt(unix.PR_GET_SECUREBITS, 0, 0, 0, 0)
	if err != nil {
		return os.NewSyscallError("prctl", err)
	}
	uid, gid, bits := uint32(os.Geteuid()), uint32(os.Getegid()), uint32(securebits)
	owner := uid
	edit := func(core *criucore.CoreEntry) bool {
		c := core.GetThreadCore().GetCreds()
		if c == nil {
			return false
		}
		for _, id := range []uint32{c.GetUid(), c.GetEuid(), c.GetSuid(), c.GetFsuid()} {
			if id != uid {
				owner = id
			}
		}
		c.Gid, c.Egid, c.Sgid, c.Fsgid, c.Secbits = &gid, &gid, &gid, &gid, &bits
		c.Groups = nil // CRIU then keeps its own
		clear(c.CapInh)
		clear(c.CapPrm)
		clear(c.CapEff)
		clear(c.CapAmb)
		for i := range c.CapBnd {
			c.CapBnd[i] = math.MaxUint32 // CRIU then drops nothing from its own set
		}
		if task := core.GetTc(); task != nil {
			task.Loginuid = nil
		}
		return true
	}
	for _, p := range m.Processes {
		for _, tid := range append([]int{p.PID}, p.Threads...) {
			if err := editImage(filepath.Join(dir, fmt.Sprintf("core-%d.img", tid)), edit); err != nil {
				return err
			}
		}
	}
	if owner != uid {
		return needsRoot("the restart has to start processes of user %d", owner)
	}
	return nil
}

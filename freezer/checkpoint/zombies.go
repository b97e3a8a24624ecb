package checkpoint

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	criucore "github.com/checkpoint-restore/go-criu/v8/crit/images/criu-core"
	"google.golang.org/protobuf/proto"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// This file keeps the status of a child that has ended, and that its parent has not reaped yet. CRIU can lose it in two ways:
//
//   - It reads the status in proc_pid_stat(5), which shows 0 to a reader that may not trace the process. That applies to a
//     set-user-id program. It also applies to a killed child that CRIU has restored, because CRIU makes it non-dumpable.
//   - It restores only seven bits of an exit status, and no real-time signal (restore_one_zombie in its cr-restore.c).
//
// After cr_restart, an ordinary user cannot save the job until it has reaped a killed child that CRIU has restored. A
// restored status never says that the child has dumped core.

// Zombie is a child that a restart has restored with its status. The next checkpoint needs it: see Order.Zombies.
type Zombie struct {
	pid    int
	start  uint64 // clock ticks since boot; tells it from a later process with its pid
	status syscall.WaitStatus
}

// The highest exit status and the highest signal that CRIU restores.
const (
	maxRestoredStatus = 127
	maxRestoredSignal = 31
)

func corePath(images string, pid int) string {
	return filepath.Join(images, fmt.Sprintf("core-%d.img", pid))
}

// hidesStatus reports whether we may not see how a process has ended. The link needs the same right as the status.
func hidesStatus(pid int) bool {
	_, err := os.Readlink(procfs.Of(pid).Path("exe"))
	return errors.Is(err, fs.ErrPermission)
}

// hiddenZombies returns the processes that have ended, and hide their status. A job that runs on may have reaped them before keepStatuses looks.
func hiddenZombies(members []process) (pids []int) {
	for _, p := range members {
		if p.ended && hidesStatus(p.pid) {
			pids = append(pids, p.pid)
		}
	}
	return pids
}

// keepStatuses puts the known statuses into the images. It returns an error if a restart would give a child another status.
func (o *Order) keepStatuses(images string, m *Manifest, hidden []int) error {
	for _, p := range m.Processes {
		if !p.Ended {
			continue
		}
		known := slices.IndexFunc(o.Zombies, func(z Zombie) bool { return z.pid == p.PID && z.start == p.Start })
		var status syscall.WaitStatus
		err := editImage(corePath(images, p.PID), func(core *criucore.CoreEntry) bool {
			if known >= 0 {
				core.Tc.ExitCode = proto.Uint32(uint32(o.Zombies[known].status))
			}
			status = syscall.WaitStatus(core.GetTc().GetExitCode())
			return known >= 0
		})
		var how string
		switch {
		case err != nil:
			return err
		case known < 0 && status == 0 && (slices.Contains(hidden, p.PID) || hidesStatus(p.PID)):
			how = "a status that only root can read"
		case status.ExitStatus() > maxRestoredStatus:
			how = fmt.Sprintf("status %d, which CRIU cannot restore", status.ExitStatus())
		case status.Signal() > maxRestoredSignal:
			how = fmt.Sprintf("signal %d, which CRIU cannot restore", int(status.Signal()))
		default:
			continue
		}
		return fail(Temp, syscall.EAGAIN, "checkpoint %v: process %d (%s) has ended with %s: try again when its parent has waited for it", o.Target, p.PID, p.Command, how)
	}
	return nil
}

// restoredZombies returns the zombies of a job that has just been restored with its old pids. It leaves out those that it cannot read,
// so that the next checkpoint refuses them if they hide their status.
func restoredZombies(images string, m *Manifest) (all []Zombie) {
	for _, p := range m.Processes {
		if !p.Ended {
			continue
		}
		now, errNow := readProcess(p.PID)
		cores, errCores := readImage[*criucore.CoreEntry](corePath(images, p.PID))
		if errNow == nil && errCores == nil && len(cores) > 0 {
			all = append(all, Zombie{p.PID, now.start, syscall.WaitStatus(cores[0].GetTc().GetExitCode())})
		}
	}
	return all
}

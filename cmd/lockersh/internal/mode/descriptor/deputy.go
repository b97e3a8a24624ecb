package descriptor

import (
	"encoding/json"
	"os"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/exitcode"
	"github.com/lockerd/lockerd/internal/host/filelock"
	"github.com/lockerd/lockerd/internal/host/reexec"
	"github.com/lockerd/lockerd/internal/host/threads"
	"github.com/lockerd/lockerd/internal/rules/ident"
	"github.com/lockerd/lockerd/pidprobe"
)

// This file is for a container on a host without a node. The script's end is often the container's, which kills the keeper
// before its release. So the keeper has ties, whose close ends the hold. A second process, the deputy, has them
// too, so that a kill of the keeper alone frees nothing.

// DeputyName is argv[0] of the deputy. It lacks "dflock", so that a kill by that name spares it.
const DeputyName = "job-deputy"

func needsDeputy() bool { return ident.ParseBoot(pidprobe.Here()).InContainer() }

// startDeputy does nothing if the keeper has no ties, which are the only descriptors that its children inherit.
// If the deputy cannot start, the hold only ends with a killed keeper, as it would with both processes.
func (k *keeper) startDeputy() {
	if !k.Request.Tied || len(reexec.Inherited()) <= reexec.FirstFile {
		return
	}
	var life [2]int // we never close our end
	err := unix.Pipe(life[:])
	if err != nil {
		return
	}
	defer unix.Close(life[0])
	unix.CloseOnExec(life[0])
	unix.CloseOnExec(life[1])
	lock, _ := json.Marshal(k.lock) // cannot fail for this type
	files := []uintptr{0, 1, 2, uintptr(life[0]), 1}
	argv := []string{DeputyName, string(lock), ""}
	if k.File.Probe() >= 0 {
		files[deputyProbeFD], argv[2] = uintptr(k.File.Probe()), hasProbe
	}
	_, _ = syscall.ForkExec(reexec.Program, argv, &syscall.ProcAttr{Env: threads.Environ(DeputyName), Files: files})
}

const (
	deputyLifeFD = reexec.FirstFile + iota // a pipe that shows the end of the keeper
	deputyProbeFD

	hasProbe = "probe" // the deputy's second argument
)

// DeputyMain returns when the keeper and the kernel's lock have both ended. args follow DeputyName.
func DeputyMain(args []string) int {
	var lock filelock.Lock
	if len(args) != 2 || json.Unmarshal([]byte(args[0]), &lock) != nil {
		return exitcode.Usage
	}
	_, _ = os.NewFile(deputyLifeFD, "keeper").Read(make([]byte, 1))
	probe := -1
	if args[1] == hasProbe {
		probe = deputyProbeFD
	}
	ended, _ := lock.HasEnded()
	if !ended {
		lock.AwaitEnd(probe)
	}
	return 0
}

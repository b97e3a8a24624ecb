package main

import (
	"bytes"
	"os"
	"syscall"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// process is the first process of a container or an exec. The kernel still knows it when the engine has
// forgotten it. The zero value stands for a process that we cannot see.
type process struct {
	PID   int
	Start uint64
}

// findProcess trusts the engine's pid only if that process is in the container's cgroup. The engine
// may be in another pid namespace, or in a virtual machine.
func findProcess(pid int, container string) process {
	stat, statErr := procfs.Read(pid)
	cgroups, err := os.ReadFile(procfs.Of(pid).Path("cgroup"))
	if statErr != nil || err != nil || container == "" || !bytes.Contains(cgroups, []byte(container)) {
		return process{}
	}
	return process{pid, stat.Start}
}

func (p process) fate() fate {
	if p.PID == 0 {
		return unknown
	}
	stat, err := procfs.Read(p.PID)
	switch {
	case err == nil && stat.Start == p.Start && !stat.Ended():
		return alive
	case err == nil || syscall.Kill(p.PID, 0) == syscall.ESRCH:
		return ended
	}
	return unknown
}

package docker

import (
	"bytes"
	"cmp"
	"os"
	"syscall"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// This file has what the engine and the kernel say about a container or an exec.

// Details has the fields that we need of a container or an exec.
type Details struct {
	ID, Name string
	Created  string
	ExecIDs  []string
	State    struct {
		Running, Paused, Restarting   bool
		Status, StartedAt, FinishedAt string
		Pid                           int
	}
	Config struct {
		StopSignal, Image                       string
		Labels                                  map[string]string
		AttachStdin, AttachStdout, AttachStderr bool
	}
	HostConfig struct {
		AutoRemove    bool
		RestartPolicy struct{ Name string }
	}

	// Only an exec has these.
	ContainerID                       string
	Running                           bool
	ExitCode                          *int
	Pid                               int
	OpenStdin, OpenStdout, OpenStderr bool
	ProcessConfig                     struct{ Entrypoint string }
}

// Runs reports whether the engine has a process for it, or will start one by itself. Podman's Running
// can be false for a container that is paused, or that it is stopping.
func (d *Details) Runs() bool {
	return d.Running || d.State.Running || d.State.Paused || d.State.Restarting || d.State.Status == "stopping"
}

// IsService reports whether Compose has made the container for a service.
func (d *Details) IsService() bool { return d.Config.Labels[serviceLabel] != "" }

// HasPolicy reports whether the container has a restart policy.
func (d *Details) HasPolicy() bool { return cmp.Or(d.HostConfig.RestartPolicy.Name, "no") != "no" }

// Process is the first process of a container or an exec. The kernel still knows it when the engine has
// forgotten it. The zero value stands for a process that we cannot see.
type Process struct {
	PID   int
	Start uint64
}

// FindProcess trusts the engine's pid only if that process is in the container's cgroup. The engine
// may be in another pid namespace, or in a virtual machine.
func FindProcess(pid int, container string) Process {
	stat, statErr := procfs.Read(pid)
	cgroups, err := os.ReadFile(procfs.Of(pid).Path("cgroup"))
	if statErr != nil || err != nil || container == "" || !bytes.Contains(cgroups, []byte(container)) {
		return Process{}
	}
	return Process{pid, stat.Start}
}

// Lives asks the kernel.
func (p Process) Lives() (lives, known bool) {
	if p.PID == 0 {
		return false, false
	}
	stat, err := procfs.Read(p.PID)
	if err != nil {
		return false, syscall.Kill(p.PID, 0) == syscall.ESRCH
	}
	return stat.Start == p.Start && !stat.Ended(), true
}

package shutdown

import (
	"context"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// UnderWay reports whether systemd is shutting this host down.
func UnderWay(ctx context.Context) bool { return systemctl(ctx, "is-system-running") == "stopping" }

// systemctl returns the state that a query prints, or "". The exit status only repeats the state.
func systemctl(ctx context.Context, args ...string) string {
	out, _ := exec.CommandContext(ctx, "systemctl", args...).Output()
	return strings.TrimSpace(string(out))
}

type systemd struct {
	stopped map[string]bool // the units that have stopped, and have left a job behind
}

func (s *systemd) leftBehind(ctx context.Context, jobs []int) (left []int) {
	own := unitOf(os.Getpid())
	asked := make(map[string]bool)
	var restarted []int // the jobs of lockctl restart, which share the node's unit
	for _, pid := range jobs {
		switch unit := unitOf(pid); {
		case unit == "" || asked[unit] || s.stopped[unit]:
		case unit != own:
			state := systemctl(ctx, "is-active", "--", unit)
			asked[unit], s.stopped[unit] = true, state == "inactive" || state == "failed"
		case strconv.Itoa(pid) != os.Getenv("MAINPID"):
			restarted = append(restarted, pid)
		}
	}
	table, _ := procfs.Table() // after an error, the next call tries again
	for _, p := range table {
		if !p.Ended() && s.stopped[unitOf(int(p.PID))] {
			left = append(left, int(p.PID))
		}
	}
	for _, p := range procfs.Descendants(table, restarted...) {
		left = append(left, int(p.PID))
	}
	return append(left, restarted...)
}

func (*systemd) lives(pid int) bool { return syscall.Kill(pid, 0) != syscall.ESRCH }

func (*systemd) signal(pid int, s syscall.Signal) { _ = syscall.Kill(pid, s) }

// unitOf returns the system's service or scope that contains a process, or "".
func unitOf(pid int) string {
	path, _ := procfs.Of(pid).Cgroup()
	for name := range strings.SplitSeq(path, "/") {
		switch {
		case strings.HasSuffix(name, ".service"), strings.HasSuffix(name, ".scope"):
			return strings.TrimPrefix(name, "_") // systemd escapes names that the kernel could use
		case name != "" && !strings.HasSuffix(name, ".slice"):
			return ""
		}
	}
	return ""
}

package pidprobe

import "github.com/lockerd/lockerd/internal/host/continued"

// inContinuedJobs says whether a process of a continued job has a pid: see Process.Bare.
func inContinuedJobs(pid int32) Verdict {
	switch ours, doubt := continued.Find(pid); {
	case doubt != nil:
		return Unknown
	case ours != 0:
		return Alive
	}
	return Dead
}

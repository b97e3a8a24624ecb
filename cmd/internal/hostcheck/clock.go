package hostcheck

import (
	"context"
	"os"

	"github.com/lockerd/lockerd/internal/host/apart"
	"github.com/lockerd/lockerd/internal/host/procfs"
)

// Clock checks that a continued job of this user keeps its monotonic clock.
func Clock(context.Context) Result {
	const jumps = "a continued job gets this host's clock, so its timeouts may fire early or late"
	_, err := procfs.Self.Namespace("time")
	switch {
	case err != nil:
		return Limited("use a kernel with CONFIG_TIME_NS", "%s (the kernel has no time namespaces)", jumps)
	case os.Geteuid() == 0:
		return Fine("a continued job of root keeps its clock; check as an ordinary user too")
	}
	err = apart.Try()
	if err != nil {
		return Limited("ask an administrator to allow user namespaces, and to cover no part of /proc", "%s (%v)", jumps, err)
	}
	return Fine("a job of lockersh --checkpoint continues in namespaces of its own, and keeps its clock")
}

package job

import (
	"syscall"
	"time"

	"github.com/lockerd/lockerd/internal/holding/herd"
)

// askFirst is the rule for relays (herd.Process.Relays) where there is no herd. The result chooses a relay's
// signal in each round: first sig, or one that the relay passes on, and SIGKILL only after herd.RelayTime.
func askFirst(sig syscall.Signal) func(relay int) syscall.Signal {
	killAt := make(map[int]time.Time)
	return func(relay int) syscall.Signal {
		at, asked := killAt[relay]
		switch {
		case !asked:
			killAt[relay] = time.Now().Add(herd.RelayTime)
			return herd.RelayedSignal(sig)
		case time.Now().Before(at):
			return syscall.SIGCONT
		}
		return syscall.SIGKILL
	}
}

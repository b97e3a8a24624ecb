package job

import (
	"syscall"
	"time"

	"github.com/lockerd/lockerd/internal/holding/herd"
)

// askFirst is the rule for relays (herd.Process.Relays) where there is no herd. The result chooses a relay's
// signal in each round: first sig, or one that the relay passes on. SIGALRM follows after herd.RelayTime, and
// SIGKILL after a further herd.AlarmTime.
func askFirst(sig syscall.Signal) func(relay int) syscall.Signal {
	nextAt, alarmed := make(map[int]time.Time), make(map[int]bool)
	return func(relay int) syscall.Signal {
		at, asked := nextAt[relay]
		switch {
		case !asked:
			nextAt[relay] = time.Now().Add(herd.RelayTime)
			return herd.RelayedSignal(sig)
		case time.Now().Before(at):
			return syscall.SIGCONT
		case !alarmed[relay]:
			nextAt[relay], alarmed[relay] = time.Now().Add(herd.AlarmTime), true
			return syscall.SIGALRM
		}
		return syscall.SIGKILL
	}
}

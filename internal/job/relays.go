package job

import (
	"syscall"
	"time"

	"github.com/lockerd/lockerd/internal/holding/jobtree"
)

// askFirst is the rule for relays (jobtree.Process.Relays) where there is no job tree. The result chooses a relay's
// signal in each round: first sig, or one that the relay passes on. SIGALRM follows after jobtree.RelayTime, and
// SIGKILL after a further jobtree.AlarmTime.
func askFirst(sig syscall.Signal) func(relay int) syscall.Signal {
	nextAt, alarmed := make(map[int]time.Time), make(map[int]bool)
	return func(relay int) syscall.Signal {
		at, asked := nextAt[relay]
		switch {
		case !asked:
			nextAt[relay] = time.Now().Add(jobtree.RelayTime)
			return jobtree.RelayedSignal(sig)
		case time.Now().Before(at):
			return syscall.SIGCONT
		case !alarmed[relay]:
			nextAt[relay], alarmed[relay] = time.Now().Add(jobtree.AlarmTime), true
			return syscall.SIGALRM
		}
		return syscall.SIGKILL
	}
}

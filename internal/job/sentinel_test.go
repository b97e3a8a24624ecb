package job

import (
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

func TestSentinelReportsASignalOnceIfItCannotBeReplaced(t *testing.T) {
	testenv.Need(t, testenv.SignalMasks)
	const s, other = syscall.SIGTERM, syscall.SIGUSR1
	for name, consume := range map[string]func(*sentinel){
		"saw":    func(w *sentinel) { w.saw(s, groupSpread) },
		"forget": func(w *sentinel) { w.forget(s) },
	} {
		t.Run(name, func(t *testing.T) {
			w := newSentinel()
			defer w.end()
			program := sentinelProgram
			defer func() { sentinelProgram = program }()
			sentinelProgram = "/no/such/program"
			_ = syscall.Kill(w.pid, s)
			_ = syscall.Kill(w.pid, other)
			consume(w)
			if inMask(w.unreported(), s) || w.saw(s, groupSpread) {
				t.Error("the next signal to us alone counts as sent to the group")
			}
			if !w.saw(other, groupSpread) {
				t.Error("the sentinel has lost another signal")
			}
			sentinelProgram = program
			if w.saw(s, groupSpread) || w.saw(other, groupSpread) {
				t.Error("when processes can start again, an old signal counts as sent to the group")
			}
			_ = syscall.Kill(w.pid, s)
			if !w.saw(s, groupSpread) {
				t.Error("when processes can start again, a signal to the group counts as sent to us alone")
			}
		})
	}
}

package job

import (
	"syscall"
	"testing"
)

func TestWitnessReportsASignalOnceIfItCannotBeReplaced(t *testing.T) {
	const s, other = syscall.SIGTERM, syscall.SIGUSR1
	for name, consume := range map[string]func(*witness){
		"saw":    func(w *witness) { w.saw(s, groupSpread) },
		"forget": func(w *witness) { w.forget(s) },
	} {
		t.Run(name, func(t *testing.T) {
			w := newWitness()
			defer w.end()
			program := witnessProgram
			defer func() { witnessProgram = program }()
			witnessProgram = "/no/such/program"
			_ = syscall.Kill(w.pid, s)
			_ = syscall.Kill(w.pid, other)
			consume(w)
			if inMask(w.unreported(), s) || w.saw(s, groupSpread) {
				t.Error("the next signal to us alone counts as sent to the group")
			}
			if !w.saw(other, groupSpread) {
				t.Error("the witness has lost another signal")
			}
			witnessProgram = program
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

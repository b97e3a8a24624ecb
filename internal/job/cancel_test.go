package job

import (
	"fmt"
	"os"
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testwait"
)

// The command catches the signal, and exits with an ordinary status. Its worker may run on only if the signal was no cancel.
func TestCancelSignalLeavesNoWorkerBehind(t *testing.T) {
	const cancel, other = syscall.SIGUSR1, syscall.SIGUSR2
	for _, shepherd := range []bool{true, false} {
		for _, sig := range []syscall.Signal{cancel, other} {
			t.Run(fmt.Sprint(sig, ", shepherd=", shepherd), func(t *testing.T) {
				pidFile, signals := t.TempDir()+"/worker", make(chan os.Signal, 1)
				j, err := Start(Options{
					Argv:    []string{"/bin/sh", "-c", `trap 'exit 9' USR1 USR2; sleep 1000 & echo $! >"$0"; while :; do sleep 0.02; done`, pidFile},
					Signals: signals, CancelSignal: cancel, Rest: EndRest, Shepherd: shepherd,
				})
				if err != nil {
					t.Fatal(err)
				}
				defer j.Close()
				var worker int
				testwait.Until(t, "the worker's start", func() bool {
					text, _ := os.ReadFile(pidFile)
					_, err := fmt.Sscanf(string(text), "%d\n", &worker)
					return err == nil
				})
				signals <- sig
				exit := j.Wait()
				runsOn := running(worker)
				if runsOn {
					_ = syscall.Kill(worker, syscall.SIGKILL)
					t.Cleanup(func() { _, _ = syscall.Wait4(worker, nil, 0, nil) })
				}
				if exit.Code != 9 || runsOn != (sig == other) {
					t.Errorf("the status is %d, and the worker runs on: %v; want 9 and %v", exit.Code, runsOn, sig == other)
				}
			})
		}
	}
}

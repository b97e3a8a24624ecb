// Package testsig lets tests start commands that do not inherit ignored signals.
package testsig

import (
	"os"
	"os/signal"
	"syscall"
)

// Default resets SIGHUP and SIGINT to their default actions in all commands that the test
// starts afterwards. Under nohup, and in the background of a script, the test itself starts
// with these signals ignored. The Go runtime keeps them ignored, so the commands ignore them too.
// A call of signal.Notify for the signals prevents that (os/signal, "Default behavior of signals
// in Go programs").
func Default() {
	for _, s := range []os.Signal{syscall.SIGHUP, syscall.SIGINT} {
		if signal.Ignored(s) {
			signal.Notify(make(chan os.Signal, 1), s)
		}
	}
}

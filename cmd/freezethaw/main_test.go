package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/lockerd/lockerd/freezer"
	"github.com/lockerd/lockerd/internal/job"
)

func TestMain(m *testing.M) {
	freezer.AtGuard()
	job.AtGate()
	testscript.Main(m, map[string]func(){"freezethaw": main, "trace": trace, "thaw": thaw})
}

// thaw ends the freeze with the ID that is its argument, as thawfs --id does.
func thaw() {
	if err := freezer.ThawID(context.Background(), os.Args[1]); err != nil {
		fmt.Fprintln(os.Stderr, "thaw:", err)
		os.Exit(1)
	}
}

// trace attaches to a process by ptrace(2), as a debugger does, and keeps it stopped until
// trace is killed. The argument is the pid. trace prints a line when the process has stopped.
func trace() {
	runtime.LockOSThread() // the tracer is one thread, not the whole process
	pid, err := strconv.Atoi(os.Args[1])
	if err == nil {
		err = syscall.PtraceAttach(pid)
	}
	if err == nil {
		_, err = syscall.Wait4(pid, nil, syscall.WALL, nil)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "trace:", err)
		os.Exit(1)
	}
	fmt.Println("held")
	time.Sleep(time.Hour)
}

// TestScripts runs testdata/*.txtar. The scripts freeze only inside a pid namespace that they
// create with unshare(1). The namespace ends with the script.
func TestScripts(t *testing.T) {
	testscript.Run(t, testscript.Params{
		Dir: "testdata",
		Condition: func(cond string) (bool, error) {
			if cond == "root" {
				return os.Getuid() == 0 && !testing.Short(), nil
			}
			return false, errors.New("unknown condition " + cond)
		},
	})
}

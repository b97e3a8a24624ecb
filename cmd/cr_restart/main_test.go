package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

func TestMain(m *testing.M) {
	checkpoint.AtStage()
	testscript.Main(testenv.Isolated(m), map[string]func(){"cr_restart": main, "save": save, "inspect": inspect, "alone": alone, "able": able})
}

// TestScripts runs testdata/*.txtar. works.txtar needs root and CRIU. Without them it is
// skipped. But if LOCKERD_REQUIRE_CRIU is set, TestScripts then fails before it runs any
// script.
func TestScripts(t *testing.T) {
	criu, missing := checkpoint.Find(t.Context())
	if os.Geteuid() != 0 {
		missing = errors.New("only root can restart processes")
	}
	if missing != nil && os.Getenv("LOCKERD_REQUIRE_CRIU") != "" {
		t.Fatal(missing)
	}
	testscript.Run(t, testscript.Params{
		Dir: "testdata",
		Setup: func(env *testscript.Env) error {
			if criu != nil { // the scripts have another HOME, so they may not find CRIU by themselves
				env.Setenv("LOCKERD_CRIU", criu.Path)
			}
			return nil
		},
		Condition: func(cond string) (bool, error) {
			switch cond {
			case "criu":
				return missing == nil && !testing.Short(), nil
			case "users":
				return !lacksResource() || asRoot("true").Run() == nil, nil
			}
			return false, errors.New("unknown condition " + cond)
		},
	})
}

// The following functions are programs that the scripts call by their names.

// save PID FILE [reconnect] checkpoints a process and its descendants, and kills them.
func save() {
	pid, err := strconv.Atoi(os.Args[1])
	if err == nil {
		_, err = checkpoint.Checkpoint(context.Background(),
			checkpoint.Order{Target: checkpoint.Tree(pid), File: os.Args[2], Signal: syscall.SIGKILL, NoSync: true, Reconnect: len(os.Args) > 3})
	}
	if err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
}

// inspect FILE prints the names of the processes in a checkpoint.
func inspect() {
	f, err := os.Open(os.Args[1])
	if err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	m, err := checkpoint.Inspect(f, true)
	if err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	for _, p := range m.Processes {
		fmt.Println(p.Command)
	}
}

// aloneTime is the timeout of alone. A test takes much less.
const aloneTime = 3 * time.Minute

// alone COMMAND... runs a shell command with a timeout, so that a script cannot wait for ever.
// Orphans of the command become children of alone. When the command has ended, alone kills and
// reaps them, so that their pids are free.
func alone() {
	_ = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
	_ = unix.CloseRange(3, math.MaxInt32, unix.CLOSE_RANGE_CLOEXEC) // CRIU refuses inherited files of other mount namespaces
	pid, err := syscall.ForkExec("/bin/sh", os.Args, &syscall.ProcAttr{Env: os.Environ(), Files: []uintptr{0, 1, 2}})
	if err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	time.AfterFunc(aloneTime, func() {
		fmt.Fprintln(os.Stderr, "alone: killing the command, which still runs after", aloneTime)
		_ = syscall.Kill(pid, syscall.SIGKILL)
	})
	code, ended := 0, false
	for {
		var status syscall.WaitStatus
		got, err := syscall.Wait4(-1, &status, 0, nil)
		if err == syscall.ECHILD {
			os.Exit(code)
		}
		if err == nil && got == pid {
			code, ended = status.ExitStatus(), true
		}
		if ended {
			killChildren()
		}
	}
}

// able COMMAND... does the same as alone, but the command can also checkpoint other users'
// processes. In many containers, root may not read the limits of such processes. In a new user
// namespace, root may read them. So the program able creates such a namespace if necessary. (The
// processes cannot be restarted in that namespace.)
func able() {
	if !lacksResource() {
		alone()
	}
	cmd := asRoot("sh", append([]string{"-c", `mount -t proc proc /proc && exec alone "$@"`, "sh"}, os.Args[1:]...)...)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	if err := cmd.Run(); err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
}

// lacksResource reports whether this process does not have CAP_SYS_RESOURCE.
func lacksResource() bool {
	var data [2]unix.CapUserData
	err := unix.Capget(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &data[0])
	return err != nil || data[0].Effective&(1<<unix.CAP_SYS_RESOURCE) == 0
}

// asRoot returns a command that runs as root of new user, pid and mount namespaces.
func asRoot(name string, args ...string) *exec.Cmd {
	cmd := exec.Command(name, args...)
	ids := []syscall.SysProcIDMap{{Size: 65536}}
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWPID | syscall.CLONE_NEWNS,
		UidMappings: ids, GidMappings: ids, GidMappingsEnableSetgroups: true,
	}
	return cmd
}

func killChildren() {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/self/task/%d/children", os.Getpid()))
	for word := range strings.FieldsSeq(string(text)) {
		if pid, err := strconv.Atoi(word); err == nil {
			_ = syscall.Kill(pid, syscall.SIGKILL)
		}
	}
}

// Package testns hides the other processes of the machine from a test program.
package testns

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// insideVariable is set in the environment of a test program that has its own pid namespace.
const insideVariable = "TESTNS_INSIDE"

// patience is how long Exit waits for the processes that the tests started.
var patience = 2 * time.Minute

// Enter starts the test program again in a new pid namespace, if it runs as root on Linux. Call
// it from TestMain if the tests wait for searches of the whole process table. On a busy machine
// with 10,000 processes, each search takes seconds, and the tests would run out of time. Also call
// it if the tests need a free pid to stay free.
//
// The restarted program calls Enter again, and only that call returns true. In that program's
// children, Enter returns false. In many containers, root is not allowed to create a namespace.
// Then Enter prints a line and returns false.
func Enter() bool {
	if os.Getenv(insideVariable) != "" {
		return os.Getppid() == 1
	}
	if os.Geteuid() != 0 || runtime.GOOS != "linux" {
		return false
	}
	// --kill-child implies --fork (unshare(1)). The shell is the init of the namespace, and
	// reaps orphans. The final exit keeps the shell from replacing itself with the tests.
	argv := []string{"unshare", "--pid", "--mount-proc", "--kill-child", "sh", "-c", `"$@"; exit $?`, "sh"}
	// Test unshare with the command "true" first. Exec replaces this program, so if unshare failed
	// after that, nothing would be left to run the tests.
	trial := exec.Command(argv[0], append(argv[1:], "true")...)
	trial.Stderr = os.Stderr
	err := trial.Run()
	if err == nil {
		err = syscall.Exec(trial.Path, append(argv, os.Args...), append(os.Environ(), insideVariable+"=1"))
	}
	fmt.Fprintln(os.Stderr, "the tests run without a pid namespace:", err)
	return false
}

// Exit ends a test program that called Enter, and checks that the tests have leaked no process.
//
// Normally go test reports a leaked process that keeps the test's output open ("Test I/O
// incomplete" in cmd/go). In a namespace, the kernel kills that process when the namespace ends
// (pid_namespaces(7)), which would hide the leak. So if the tests passed in a namespace, Exit waits
// until no other process has their output pipe open, and fails after two minutes.
func Exit(status int) {
	if status != 0 || os.Getenv(insideVariable) == "" {
		os.Exit(status)
	}
	for deadline := time.Now().Add(patience); ; time.Sleep(50 * time.Millisecond) {
		pids := otherWriters()
		if len(pids) == 0 {
			os.Exit(0)
		}
		if time.Now().After(deadline) {
			fmt.Fprintln(os.Stderr, "FAIL: the tests left processes that keep their output open:", pids)
			os.Exit(1)
		}
	}
}

// otherWriters lists the processes that share the pipe of our standard output, except for init.
func otherWriters() (pids []int) {
	output, _ := os.Readlink("/proc/self/fd/1")
	if !strings.HasPrefix(output, "pipe:") {
		return nil
	}
	links, _ := filepath.Glob("/proc/[0-9]*/fd/*")
	for _, link := range links {
		pid, _ := strconv.Atoi(strings.Split(link, "/")[2])
		if target, _ := os.Readlink(link); target == output && pid != 1 && pid != os.Getpid() {
			pids = append(pids, pid)
		}
	}
	return slices.Compact(pids)
}

// Package testns hides the other processes of the machine from a test program.
package testns

import (
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"syscall"
)

// insideVariable is set in the environment of a test program that has its own pid namespace.
const insideVariable = "TESTNS_INSIDE"

// Enter starts the test program again in a new pid namespace, if it runs as root on Linux. Call
// it from TestMain if the tests wait for searches of the whole process table. On a busy machine
// with 10,000 processes, each search takes seconds, and the tests would run out of time.
func Enter() {
	if os.Geteuid() != 0 || runtime.GOOS != "linux" || os.Getenv(insideVariable) != "" {
		return
	}
	unshare, err := exec.LookPath("unshare")
	if err == nil {
		// --kill-child implies --fork (unshare(1)). The shell is the init of the namespace, and
		// reaps orphans. The final exit keeps the shell from replacing itself with the tests.
		argv := []string{unshare, "--pid", "--mount-proc", "--kill-child", "sh", "-c", `"$@"; exit $?`, "sh"}
		err = syscall.Exec(unshare, append(argv, os.Args...), append(os.Environ(), insideVariable+"=1"))
	}
	fmt.Fprintln(os.Stderr, "cannot start the tests in a pid namespace:", err)
	os.Exit(1)
}

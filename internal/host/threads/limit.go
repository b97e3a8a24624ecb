package threads

import (
	"os"
	"runtime"
	"slices"
	"strings"
	"syscall"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// savedVariable marks an environment from [Environ]. Its value is the name that the process must
// take, a slash, and the former entry for GOMAXPROCS. Both parts may be empty.
const savedVariable = "LOCKER_SAVED_PROCS"

// fewProcessors is the largest number of processors for which [Limit] does not start the program
// again. The runtime allocates 20 kB for each before main. Near 256, that causes a garbage collection
// with 64 threads. It never gives either back.
const fewProcessors = 32

// init undoes the changes of [Environ], which the runtime has read by now. Commands must not inherit them.
func init() {
	name, former, ok := strings.Cut(os.Getenv(savedVariable), "/")
	if !ok {
		return
	}
	_ = os.Unsetenv(savedVariable)
	_ = os.Unsetenv("GOMAXPROCS")
	if value, ok := strings.CutPrefix(former, "GOMAXPROCS="); ok {
		_ = os.Setenv("GOMAXPROCS", value)
	}
	if name != "" {
		_ = os.WriteFile(procfs.Self.Path("comm"), []byte(name), 0)
	}
}

// Environ returns the environment with which this same program starts on one processor. The new
// process sees our environment. Unless name is empty, ps shows it by that name.
func Environ(name string) []string {
	saved := savedVariable + "=" + name + "/"
	if value, ok := os.LookupEnv("GOMAXPROCS"); ok {
		saved += "GOMAXPROCS=" + value
	}
	env := slices.DeleteFunc(os.Environ(), func(entry string) bool {
		return strings.HasPrefix(entry, "GOMAXPROCS=") || strings.HasPrefix(entry, savedVariable+"=")
	})
	return append(env, saved, "GOMAXPROCS=1")
}

// Limit lets the program use n processors, so that its threads and memory do not grow with the cores
// of the host. On a large host, it executes the program again. So call it early, on the first thread:
// only that thread has the parent-death signal that the program's caller may have set.
func Limit(n int) {
	if runtime.GOOS == "linux" && runtime.GOMAXPROCS(0) > fewProcessors {
		_ = syscall.Exec(procfs.Self.Path("exe"), os.Args, Environ(procfs.Self.Name())) // a failure only costs memory
	}
	runtime.GOMAXPROCS(n)
}

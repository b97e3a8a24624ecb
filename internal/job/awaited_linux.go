package job

import (
	"fmt"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// WaitsForUs checks whether the process ancestor is blocked until this process exits. That is the
// case if each process from our parent up to ancestor has one thread and one child, and sleeps in
// wait(2). It is also the case if ancestor is this process itself. A shepherd stands for its command.
//
// If the ancestor is blocked, the result is an opaque text with the context switch counts of these
// processes. Otherwise it is "". The files of proc(5) cannot be read atomically, so the caller
// needs two equal results in a row: they prove that none of the processes has run in between.
func WaitsForUs(ancestor int) (state string) {
	read := func(pid int, name string) string {
		b, _ := os.ReadFile(fmt.Sprintf("/proc/%[1]d/task/%[1]d/%s", pid, name)) // without the file, nothing is proved
		return strings.TrimSpace(string(b))
	}
	if isShepherd(ancestor) {
		ancestor = askShepherd(ancestor).Command
	}
	state = "waits"
	for child := os.Getpid(); child != ancestor; {
		s, err := procfs.Read(child)
		if err != nil || s.Parent == 0 { // 0: the parent is outside our pid namespace, or there is none
			return ""
		}
		parent := int(s.Parent)
		status := read(parent, "status")
		_, switches, _ := strings.Cut(status, "\nvoluntary_ctxt_switches:")
		if !strings.Contains(status, "\nThreads:\t1\n") || switches == "" || read(parent, "children") != strconv.Itoa(child) || read(parent, "wchan") != "do_wait" {
			return ""
		}
		state, child = state+switches, parent
	}
	return state
}

// LeaveEndedJob makes this process a daemon of a job whose command has ended and left it behind. The job then no
// longer waits for this process: see Options.WaitSession. holder is the job's shepherd, or a [Foreign] command.
func LeaveEndedJob(holder int) {
	if sessionOf(0) != os.Getpid() && isLeftBehind(holder) {
		_, _ = unix.Setsid() // the leader of a process group stays in the job
	}
}

func isLeftBehind(holder int) bool {
	if hasEnded(holder) {
		return true
	}
	command := askShepherd(holder).Command
	switch session := sessionOf(0); os.Getppid() {
	case holder:
		return command != 0 && hasEnded(command)
	case command: // a subreaper, such as the runner of checkpoints, which gives the real command a session of its own
		return session != sessionOf(command) && hasEnded(session)
	}
	return false
}

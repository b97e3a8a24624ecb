package stdio

import (
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/nested"
	"github.com/lockerd/lockerd/internal/rules/ident"
	"github.com/lockerd/lockerd/pidprobe"
)

// This file reads the private settings with which the clients for Java and Node start lockersh, and detaches it from its caller.

// mannerVariable is private to the clients for Java and Node. It has these words, and lockersh skips all others:
//
//	lasting      no signal ends the wait for the lock, because the caller decides what a signal means
//	ordered      the calls of a helper keep their order: see callorder.go
//	behind=N     the call waits for turnLine: see awaitTurn
//	detach=PID   lockersh must not stay a child of this caller, which might not reap it
//	caller=PID   lockersh has been detached from this caller
const mannerVariable = "LOCKER_MANNER"

// A manner is the value of mannerVariable.
type manner struct {
	lasting, ordered bool
	behind           int
	detach, caller   int
}

var ownManner = sync.OnceValue(func() manner { return parseManner(os.Getenv(mannerVariable)) })

func parseManner(text string) (m manner) {
	for word := range strings.FieldsSeq(text) {
		key, value, _ := strings.Cut(word, "=")
		n, _ := strconv.ParseUint(value, 10, 31) // 0 for a word without a number
		switch key {
		case "lasting":
			m.lasting = true
		case "ordered":
			m.ordered = true
		case "behind":
			m.behind = int(n)
		case "detach":
			m.detach = int(n)
		case "caller":
			m.caller = int(n)
		}
	}
	return m
}

// Detach starts a copy of this lockersh that takes its place, if the caller wants that. It reports whether it has.
// The copy is an orphan, so somebody else must reap it.
func Detach() bool {
	parent := os.Getppid()
	if parent <= 1 || ownManner().detach != parent || !orphansAreReaped() {
		return false
	}
	program, err := os.Executable() // with /proc/self/exe, ps would show the name "exe"
	if err != nil {
		return false
	}
	var env []string
	for _, entry := range os.Environ() {
		if strings.HasPrefix(entry, mannerVariable+"=") {
			entry = strings.ReplaceAll(entry, "detach=", "caller=")
		}
		env = append(env, entry)
	}
	if holds := nested.Inherited(); holds != "" && os.Getenv(nested.Variable) == "" { // the copy has other ancestors
		env = append([]string{nested.Variable + "=" + holds}, env...)
	}
	_, err = os.StartProcess(program, os.Args, &os.ProcAttr{Env: env, Files: []*os.File{os.Stdin, os.Stdout, os.Stderr}})
	return err == nil // a zombie is better than a failed call
}

// inits are the usual first processes of containers that reap orphans. Most others do not, such as npm and sleep.
var inits = []string{"init", "systemd", "docker-init", "podman-init", "tini", "tini-static", "dumb-init", "catatonit", "s6-svscan", "runit", "pause"}

// orphansAreReaped reports whether the first process is known to do so.
func orphansAreReaped() bool {
	namespace, err := os.Readlink("/proc/self/ns/pid")
	if err != nil || namespace == "pid:["+ident.HostNamespace+"]" {
		return true
	}
	name, _ := os.ReadFile("/proc/1/comm") // a hidden process is not known
	return slices.Contains(inits, strings.TrimSpace(string(name)))
}

// callerPID returns the caller of --stdio, or 0 if that is in another pid namespace.
func callerPID() int {
	if pid := ownManner().caller; pid != 0 {
		return pid
	}
	return os.Getppid()
}

// callerRuns reports whether the process that callerPID has returned still runs.
func callerRuns(pid int) bool {
	if ownManner().caller != 0 {
		return pidprobe.Check(pidprobe.Process{PID: int32(pid)}) != pidprobe.Dead
	}
	return pid != 0 && os.Getppid() == pid
}

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/lockerd/lockerd/internal/host/reexec"
	"github.com/lockerd/lockerd/internal/settings/clientconfig"
	"github.com/lockerd/lockerd/internal/settings/getopt"
	"github.com/lockerd/lockerd/pidprobe"
)

// pidwatch replaces itself with the command by exec, so a background process, "the watch", has to
// do the watching. The watch must not be our child: the command may be a shell, which would not
// expect a child that it has not started. So it is a detached copy of pidwatch, which finds its task in
// the environment.
const (
	taskEnv = "PIDWATCH_TASK"

	readyFD    = reexec.FirstFile
	startedFD  = readyFD + 1
	warningsFD = readyFD + 2
)

// The watch reports to startWatch through a pipe. It writes either readyText or the text of an
// error. If the error is a pidprobe.ErrNoHost, the text begins with noHostPrefix.
const (
	readyText    = "ready"
	noHostPrefix = "nohost "
)

// startWatch starts the background process that watches, and returns when that process is
// ready. started is the read end of a pipe. The process begins to watch when the write end is
// closed. The error may be [pidprobe.ErrNoHost].
func startWatch(t task, started *os.File) error {
	warnings := t.warningsFile()
	t.Warns = warnings != nil
	text, err := json.Marshal(t)
	if err != nil {
		return err
	}
	ready, tell, err := os.Pipe()
	if err != nil {
		return err
	}
	defer ready.Close()
	failed := spawn(t, string(text), tell, started, warnings)
	tell.Close()
	said, err := io.ReadAll(ready)
	if err != nil {
		return err
	}
	switch text := string(said); {
	case text == readyText:
		return nil
	case text == "" && failed != nil:
		return failed
	case strings.HasPrefix(text, noHostPrefix):
		return noHostError(strings.TrimPrefix(text, noHostPrefix))
	case text == "":
		return errors.New("the background process has ended without an error message")
	default:
		return errors.New(text)
	}
}

// noHostError is a pidprobe.ErrNoHost that the watch has reported.
type noHostError string

func (e noHostError) Error() string        { return string(e) }
func (e noHostError) Is(target error) bool { return target == pidprobe.ErrNoHost }

// spawn starts the watch. text is t in JSON. The arguments have no effect: they are only there for ps.
func spawn(t task, text string, tell, started, warnings *os.File) error {
	h := reexec.Helper{
		Argv:  []string{"pidwatch", "--host", t.Host, "--pid", fmt.Sprint(t.PID), "--foreground", fmt.Sprint(t.Foreground)},
		Env:   append([]string{taskEnv + "=" + text}, os.Environ()...), // the first of two entries counts
		Dir:   "/",
		Files: []uintptr{tell.Fd(), started.Fd()},
	}
	if warnings != nil {
		h.Files = append(h.Files, warnings.Fd())
	}
	if t.Debug {
		h.Stderr = os.Stderr
	}
	return reexec.Detach(h)
}

// runWatch is the main function of the watch.
func runWatch(text string, stderr io.Writer) int {
	os.Unsetenv(taskEnv)
	ready, started := os.NewFile(readyFD, "pipe"), os.NewFile(startedFD, "pipe")
	syscall.CloseOnExec(readyFD)
	syscall.CloseOnExec(startedFD)
	var t task
	err := json.Unmarshal([]byte(text), &t)
	var warnings *os.File // writing to nil fails quietly
	if t.Warns {
		warnings = os.NewFile(warningsFD, "standard error")
		syscall.CloseOnExec(warningsFD)
	}
	if err != nil {
		fmt.Fprint(ready, err)
		return getopt.ExitInternal
	}
	// The watch must outlive the terminal, because the command may do so too.
	signal.Ignore(syscall.SIGHUP, syscall.SIGPIPE)
	out := io.Discard
	if t.Debug {
		out = stderr
	}
	if t.Config != nil {
		defer clientconfig.Pin(*t.Config)()
	}
	var c deathSource = remoteSource{&t, warnings}
	if t.isLocal() {
		c = t.probe()
	}
	return t.watch(context.Background(), c, ready, started, log.New(out, "pidwatch: ", log.Lmicroseconds))
}

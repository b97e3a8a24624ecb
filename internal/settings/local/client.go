package local

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/lockerd/lockerd/internal/host/outsiders"
)

// The private server inherits the resource limits and the cgroup of the call that starts it. It is not part of that call's
// job, or of an outer one: --wait-all does not wait for it, and lockersh does not end it together with a job.

// maxLog limits the server's log, in bytes. A larger log is emptied when a server is started.
const maxLog = 1 << 20

// Dial connects to the server's client socket. If no server runs, it starts one.
func Dial(ctx context.Context) (net.Conn, error) {
	dir, err := stateDir()
	if err != nil {
		return nil, fmt.Errorf("cannot start lockerd --local: %w", err)
	}
	if c, err := connect(ctx, dir); err == nil {
		return c, nil
	}
	ctx, cancel := withStartTime(ctx)
	defer cancel()
	if err := start(ctx, dir); err != nil {
		return nil, fmt.Errorf("cannot start lockerd --local: %w", err)
	}
	return connect(ctx, dir)
}

// Admin returns the path of the server's admin socket. If no server runs, it starts one.
func Admin(ctx context.Context) (string, error) {
	c, err := Dial(ctx)
	if err != nil {
		return "", err
	}
	defer c.Close()
	return filepath.Join(filepath.Dir(c.RemoteAddr().String()), adminSocket), nil
}

// start starts the server, unless another client does, and waits until it answers.
func start(ctx context.Context, dir string) error {
	needed := func() bool { return !answers(ctx, dir) }
	startLock, err := lockFile(ctx, filepath.Join(dir, "start.lock"), needed)
	if startLock == nil {
		return adviseIfReadOnly(err)
	}
	defer startLock.Close()
	if !needed() {
		return nil
	}
	log, err := os.OpenFile(filepath.Join(dir, "log"), os.O_RDWR|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	oldSize, err := log.Seek(0, io.SeekEnd)
	if err == nil && oldSize > maxLog {
		oldSize, err = 0, log.Truncate(0)
	}
	if err == nil {
		err = launch(ctx, dir, log)
	}
	if err != nil || !needed() {
		return err
	}
	text, _ := io.ReadAll(io.NewSectionReader(log, oldSize, maxLog)) // if the read fails, the message still names the log
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	last := lines[len(lines)-1]
	if last == "" {
		return fmt.Errorf("it has ended without a message; see %s", log.Name())
	}
	return fmt.Errorf("it has ended with the message %q; see %s", last, log.Name())
}

// launch runs lockerd as a daemon, and waits until the daemon's standard output is closed. This
// happens when the daemon is ready, or when it has ended. With the variables that launch gives it, a
// lockerd of any version chooses the state directory dir too.
func launch(ctx context.Context, dir string, log *os.File) error {
	program, err := findServer()
	if err != nil {
		return err
	}
	input, err := os.OpenFile(filepath.Join(dir, outsiders.ServerInput), os.O_RDONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	defer input.Close()
	ready, out, err := os.Pipe()
	if err != nil {
		return err
	}
	defer ready.Close()
	// The shell exits at once, so the server is an orphan. The server must not inherit our
	// environment. Suppose we are part of a command that another lockersh runs. Our environment
	// then marks us as part of that command (see job.Mark). A server with this mark would be killed
	// together with the command.
	sh := exec.Command("/bin/sh", "-c", `"$0" --local <"$1" &`, program, input.Name())
	sh.Dir, sh.Stdin, sh.Stdout, sh.Stderr = "/", input, out, log
	home := strings.TrimSuffix(filepath.Dir(dir), statesDir)
	sh.Env = []string{"HOME=" + home, homeVariable + "=" + home, "XDG_RUNTIME_DIR=" + os.Getenv("XDG_RUNTIME_DIR")}
	launched, err := outsiders.LaunchServer(sh)
	err = errors.Join(err, out.Close())
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = ready.Close() })()
	if _, err := io.Copy(io.Discard, ready); err != nil {
		return fmt.Errorf("%w; see %s", context.Cause(ctx), log.Name())
	}
	launched()
	return nil
}

// findServer looks for lockerd beside this program, and then in PATH.
func findServer() (string, error) {
	if own, err := os.Executable(); err == nil {
		if path, err := exec.LookPath(filepath.Join(filepath.Dir(own), "lockerd")); err == nil {
			return path, nil
		}
	}
	path, err := exec.LookPath("lockerd")
	if err != nil {
		return "", errors.New("the program lockerd is neither beside this program nor in PATH: install it")
	}
	return filepath.Abs(path)
}

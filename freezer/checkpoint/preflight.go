package checkpoint

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// preflightTimeout is the timeout of [CRIU.Preflight].
const preflightTimeout = 30 * time.Second

// Preflight checkpoints and restarts a process with a listening TCP socket, and checks that it
// still listens. On some kernels this fails although `criu check` reports no problem. The
// error says what did not work.
func (c *CRIU) Preflight(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, preflightTimeout)
	defer cancel()
	if err := checkRight(c.Path); err != nil {
		return err
	}
	places := append([]string{os.TempDir()}, tempDirs...)
	i := slices.IndexFunc(places, func(dir string) bool { return !isNoexec(dir) })
	if i < 0 {
		return fail(Env, syscall.ENOEXEC, "CRIU must run a script, but all temporary directories are mounted with noexec: set TMPDIR to a directory that allows programs")
	}
	private, err := newPrivateDir(places[i]) // if we are killed, the next Preflight removes it
	if err != nil {
		return classify(err, "try CRIU")
	}
	defer private.remove()
	deadline, _ := ctx.Deadline()
	cmd, address, err := startProbe(deadline)
	if err != nil {
		return classify(err, "start a process to try CRIU with")
	}
	file := filepath.Join(private.dir, "probe")
	_, err = Checkpoint(ctx, Order{Target: Tree(cmd.Process.Pid), File: file, Signal: syscall.SIGKILL, NoSync: true, CRIU: c})
	_ = cmd.Process.Kill()
	_ = cmd.Wait()
	if err != nil {
		return fmt.Errorf("CRIU %s cannot checkpoint a process here: %w", c.Version, err)
	}
	job, err := Restart(ctx, Plan{File: file, CRIU: c})
	if err != nil {
		return fmt.Errorf("CRIU %s cannot restart a process here: %w", c.Version, err)
	}
	defer func() {
		_ = job.Signal(syscall.SIGKILL)
		_, werr := job.Wait()
		err = errors.Join(err, werr)
	}()
	conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", address)
	if err != nil {
		return fail(Env, syscall.ECONNREFUSED, "CRIU %s does not restore sockets here: %w", c.Version, err)
	}
	return conn.Close()
}

// startProbe starts the probe: the process that Preflight checkpoints. It returns the address that
// the probe listens at. If the probe has not reported it by the deadline, startProbe kills it.
func startProbe(deadline time.Time) (cmd *exec.Cmd, address string, err error) {
	port, theirs, err := os.Pipe()
	if err != nil {
		return nil, "", err
	}
	defer port.Close()
	cmd = exec.Command("/proc/self/exe")
	cmd.Args = []string{probeName}
	cmd.Dir = "/"
	// The process needs its own session. Ours may have begun outside of our pid namespace, and
	// CRIU cannot save that.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	cmd.ExtraFiles = []*os.File{theirs}
	err = cmd.Start()
	_ = theirs.Close()
	if err != nil {
		return nil, "", err
	}
	_ = port.SetReadDeadline(deadline) // pipes support deadlines; see os.File.SetDeadline
	line, err := bufio.NewReader(port).ReadString('\n')
	if err != nil {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		return nil, "", fmt.Errorf("it did not report its port: %w", err)
	}
	return cmd, net.JoinHostPort("127.0.0.1", strings.TrimSpace(line)), nil
}

// probePipe is the descriptor at which the probe reports its port.
const probePipe = 3

// probeInterval is how often a probe checks whether its parent has ended.
const probeInterval = 200 * time.Millisecond

// execProbe executes this program again, as the probe, without inherited descriptors. Their files
// may be on mounts that CRIU cannot find, which would make Preflight fail on a healthy host. Simply
// closing all descriptors would also close the Go runtime's own, so execProbe marks them
// close-on-exec and lets exec close them.
func execProbe() int {
	if unix.CloseRange(probePipe+1, math.MaxUint32, unix.CLOSE_RANGE_CLOEXEC) == nil {
		_ = unix.Exec("/proc/self/exe", []string{probeAlone}, os.Environ())
	}
	return 1
}

// probeMain is the main function of the process that [CRIU.Preflight] checkpoints. It listens
// at a port, and sends the port's number to its parent. It runs until it is killed, or until
// its parent has ended.
func probeMain() int {
	parent := os.Getppid() // the restart gives the probe the same parent
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM, 0)
	if err == nil {
		err = unix.Bind(fd, &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}})
	}
	if err == nil {
		err = unix.Listen(fd, 1)
	}
	if err != nil {
		return 1
	}
	name, err := unix.Getsockname(fd)
	if err != nil {
		return 1
	}
	out := os.NewFile(probePipe, "port")
	if _, err := fmt.Fprintln(out, name.(*unix.SockaddrInet4).Port); err != nil {
		return 1 // the parent has ended, maybe before Getppid was called
	}
	_ = out.Close()
	for os.Getppid() == parent {
		time.Sleep(probeInterval)
	}
	return 0
}

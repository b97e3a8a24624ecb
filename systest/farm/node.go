package farm

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/test/testhost"
	"github.com/lockerd/lockerd/internal/test/testnet"
)

// Node is one lockerd. It can end and be started again on the same data.
type Node struct {
	Name string
	Address
	Machine *testhost.Host // nil without Options.Machines

	command []string // the wrapper from Options.Wrap, if any, followed by the path of lockerd
	args    []string
	access  []string // --key-file or --insecure: see SetAccess
	env     []string // added to our own environment
	dir     string
	log     string
	host    *host  // nil if the node runs on our own host
	named   bool   // its host has a name of its own; always true if host is not nil
	files   uint64 // limit on open files: see Options.Files

	installed bool // see Options.Init

	cmd  *exec.Cmd
	done chan struct{} // closed once the process has been reaped
}

// DataDir is where the node keeps its data.
func (n *Node) DataDir() string { return n.dir }

// Admin is the node's admin socket.
func (n *Node) Admin() string {
	if n.installed {
		return n.dir + ".run/admin.sock"
	}
	return n.dir + ".admin"
}

// SetBinary makes the next Start run the lockerd binary at path.
func (n *Node) SetBinary(path string) { n.command[len(n.command)-1] = path }

// SetAccess replaces the node's options --key-file and --insecure for the next Start.
func (n *Node) SetAccess(args ...string) { n.access = args }

// Start runs the node. It does not wait until the node serves.
func (n *Node) Start() error {
	if n.Running() {
		return fmt.Errorf("start %s: the node is already running", n.Name)
	}
	log, err := os.OpenFile(n.log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("start %s: %w", n.Name, err)
	}
	defer log.Close()
	cmd := exec.Command(n.command[0], slices.Concat(n.command[1:], n.args, n.access)...)
	cmd.Env = append(Environ(), n.env...)
	cmd.Stderr, cmd.Stdout = log, log
	// Ctrl-C at a terminal must reach only this process, which ends the nodes itself.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if n.Machine == nil { // a machine ends with this process anyway
		cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL
	}
	if err := n.Within(cmd.Start); err != nil {
		return fmt.Errorf("start %s: %w", n.Name, err)
	}
	if n.files > 0 {
		err = unix.Prlimit(cmd.Process.Pid, unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: n.files, Max: n.files}, nil)
	}
	done := make(chan struct{})
	n.cmd, n.done = cmd, done
	go func() {
		_ = cmd.Wait() // how it ended is in ProcessState
		close(done)
	}()
	if err != nil {
		n.Kill()
		return fmt.Errorf("start %s with %d open files: %w", n.Name, n.files, err)
	}
	return nil
}

// Within calls f on the node's host: in its network and under its name. Processes that f starts
// run there too. Only the calling goroutine moves to that host, so f must not pass its work to
// other goroutines. With [Options].Machines, the rules of [testhost.Host.Within] apply.
func (n *Node) Within(f func() error) error {
	if n.Machine != nil {
		return n.Machine.Within(f)
	}
	if !n.named {
		return f()
	}
	named := func() error { return testnet.WithHostname(n.Hostname(), f) }
	if n.host == nil {
		return named()
	}
	return n.host.Within(named)
}

// Hostname returns the name of the node's host. With [Options].Named, each node has a different name.
// The name need not exist in DNS.
func (n *Node) Hostname() string {
	if n.named {
		return n.Name + ".test" // RFC 6761; lockerd does not look up a name with a dot
	}
	name, err := os.Hostname()
	if err != nil {
		return "localhost"
	}
	return name
}

// Named says whether the node's host has a name of its own.
func (n *Node) Named() bool { return n.named }

// Environ returns our environment without the variables that would change a node's options.
// Clients that get it ignore the host's configuration files.
func Environ() []string {
	env := slices.DeleteFunc(os.Environ(), func(e string) bool {
		return strings.HasPrefix(e, "LOCKERD_") || strings.HasPrefix(e, "IPCLOCKER_") || strings.HasPrefix(e, "NOTIFY_SOCKET=")
	})
	return append(env, "LOCKERD_CLIENT_CONFIG=off")
}

// Running reports whether the node's process is running.
func (n *Node) Running() bool {
	if n.cmd == nil {
		return false
	}
	select {
	case <-n.done:
		return false
	default:
		return true
	}
}

// PID returns the process ID, or 0 if the node was never started.
func (n *Node) PID() int {
	if n.cmd == nil {
		return 0
	}
	return n.cmd.Process.Pid
}

// Kill ends the process with SIGKILL and waits until it is gone.
func (n *Node) Kill() {
	if n.cmd == nil {
		return
	}
	_ = n.cmd.Process.Kill() // an error means that it has already ended
	<-n.done
}

// Signal sends the process a signal.
func (n *Node) Signal(s syscall.Signal) error {
	if err := n.cmd.Process.Signal(s); err != nil {
		return fmt.Errorf("send %v to %s: %w", s, n.Name, err)
	}
	return nil
}

// AwaitExit waits until the process ends, and returns its exit code. If a signal ended it, the
// code is 128 plus the signal's number.
func (n *Node) AwaitExit(ctx context.Context) (int, error) {
	select {
	case <-n.done:
		return ExitCode(n.cmd.ProcessState), nil
	case <-ctx.Done():
		return 0, fmt.Errorf("wait for %s to end: %w", n.Name, context.Cause(ctx))
	}
}

// ExitCode returns the exit code as a shell reports it: 128 plus the signal's number if a
// signal ended the process.
func ExitCode(s *os.ProcessState) int {
	if w, ok := s.Sys().(syscall.WaitStatus); ok && w.Signaled() {
		return 128 + int(w.Signal())
	}
	return s.ExitCode()
}

// Log returns what the node has logged in all its runs, at most the last 64 KiB.
func (n *Node) Log() string {
	const most = 64 << 10
	b, err := os.ReadFile(n.log)
	if err != nil {
		return err.Error()
	}
	return string(b[max(0, len(b)-most):])
}

// Memory returns the current and the peak resident memory of the process, in bytes. These are VmRSS
// and VmHWM of proc_pid_status(5).
func (n *Node) Memory() (now, most int64, err error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", n.PID()))
	if err != nil {
		return 0, 0, fmt.Errorf("memory of %s: %w", n.Name, err)
	}
	for line := range bytes.Lines(b) {
		key, value, _ := strings.Cut(string(line), ":")
		kb, err := strconv.ParseInt(strings.TrimSuffix(strings.TrimSpace(value), " kB"), 10, 64)
		switch {
		case err != nil:
		case key == "VmRSS":
			now = kb << 10
		case key == "VmHWM":
			most = kb << 10
		}
	}
	if now == 0 {
		return 0, 0, fmt.Errorf("memory of %s: it has ended", n.Name)
	}
	return now, most, nil
}

// Cut disconnects the node's host from the network without notice: all packets from it and to
// it are dropped.
func (n *Node) Cut() error {
	if n.host == nil {
		return errors.New("a node without a host of its own cannot be cut off")
	}
	return n.host.cut()
}

// Heal connects the node's host to the network again after Cut.
func (n *Node) Heal() error {
	if n.host == nil {
		return errors.New("a node without a host of its own cannot be connected again")
	}
	return n.host.heal()
}

// exitWait is how long a node may take to end after SIGTERM.
const exitWait = 30 * time.Second

// Terminate sends SIGTERM, waits for the process to exit, and returns its exit code.
func (n *Node) Terminate(ctx context.Context) (code int, err error) {
	ctx, cancel := context.WithTimeout(ctx, exitWait)
	defer cancel()
	if err := n.Signal(syscall.SIGTERM); err != nil {
		return 0, err
	}
	return n.AwaitExit(ctx)
}

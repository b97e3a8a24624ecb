package versus

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/jepsen/internal/proc"
)

// nodes is the number of servers in every cluster.
const nodes = 3

// address returns the address of a node. All nodes are on loopback, and use their default
// ports.
func address(i int) string { return fmt.Sprintf("127.0.0.%d", i%nodes+1) }

const (
	startTime = 30 * time.Second // until a cluster is ready
	pollEvery = 5 * time.Millisecond
	askTime   = 5 * time.Second
	maxAnswer = 1 << 20 // size limit for an HTTP answer, in bytes
)

// Programs contains the paths of the programs to run. If etcd or etcdctl is not installed, its path
// is empty.
type Programs struct {
	Self     string // this program; it must accept IncrementCommand, HoldCommand and StampCommand
	Lockerd  string
	Lockersh string
	Etcd     string
	Etcdctl  string
	Dir      string // for all data; should be on a real disk
}

// locker is a way to run a command under a lock.
type locker struct {
	title   string
	about   string                                                    // describes the programs, for the report
	servers []*proc.Proc                                              // started by the method start
	ready   []string                                                  // URLs; each answers 200 when its server is ready
	command func(from int, lock string, command ...string) invocation // from: index of the first server to ask
	waiters func(ctx context.Context, lock string) (int, error)
}

type invocation struct {
	args []string // includes the program
	env  []string
}

// unlocked runs commands without any lock. It is the control: it shows that the test can fail.
func unlocked() *locker {
	return &locker{
		title:   "no lock",
		about:   "the commands without a lock, to show that the test can fail",
		command: func(_ int, _ string, command ...string) invocation { return invocation{args: command} },
	}
}

// ourTitle is the title of lockersh with its default options. Only the results with this title
// affect the verdict.
const ourTitle = "lockersh"

// leased returns a locker that uses lockersh --lease. With a lease, a hold ends even if the
// holder's host does not answer.
func leased(p Programs, dir string, lease time.Duration) *locker {
	l := lockersh(p, dir, "--lease", lease.String())
	l.title += " --lease " + lease.String()
	l.about = fmt.Sprintf("the same with a lease of %v, which lockersh renews; if the lease ends, "+
		"the next client gets the lock, and the old holder's lockersh kills its command as soon as it can", lease)
	return l
}

// lockersh returns a locker that uses lockersh and a cluster of lockerd servers.
func lockersh(p Programs, dir string, options ...string) *locker {
	l := &locker{title: ourTitle, about: fmt.Sprintf("%s: %d servers with default options; lockersh with default options, so the lock has no lease and lasts as long as the command's process", version(p.Lockerd, "--version"), nodes)}
	var join []string
	for i := range nodes {
		join = append(join, address(i)+":1754")
	}
	for i := range nodes {
		a, name := address(i), fmt.Sprintf("n%d", i+1)
		l.servers = append(l.servers, &proc.Proc{
			Name: "lockerd " + name, Path: p.Lockerd, Log: filepath.Join(dir, name+".log"),
			Args: []string{
				"--name", name, "--data-dir", filepath.Join(dir, name), "--host", a, "--peer", a + ":1753", "--gossip", a + ":1754",
				"--http", a + ":1755", "--admin", "off", "--bootstrap-expect", fmt.Sprint(nodes), "--join", strings.Join(join, ","),
			},
		})
		l.ready = append(l.ready, "http://"+a+":1755/readyz")
	}
	l.command = func(from int, lock string, command ...string) invocation {
		return invocation{
			args: slices.Concat([]string{p.Lockersh, "--lock", lock}, options, []string{"--"}, command),
			env:  []string{"IPCLOCKER_HOST=" + strings.Join(rotated(from), ":")},
		}
	}
	l.waiters = func(ctx context.Context, lock string) (int, error) {
		b, err := ask(ctx, "GET", "http://"+address(0)+":1755/v1/locks", "")
		if err != nil {
			return 0, err
		}
		return lockerdWaiters(b, lock)
	}
	return l
}

func lockerdWaiters(answer []byte, lock string) (int, error) {
	var table struct {
		Waiters []struct {
			Locks []string `json:"locks"`
		} `json:"waiters"`
	}
	if err := json.Unmarshal(answer, &table); err != nil {
		return 0, fmt.Errorf("read the table of locks: %w", err)
	}
	n := 0
	for _, w := range table.Waiters {
		if slices.Contains(w.Locks, lock) {
			n++
		}
	}
	return n, nil
}

// rotated returns the addresses of all nodes, beginning with the node whose index is from.
func rotated(from int) []string {
	var all []string
	for i := range nodes {
		all = append(all, address(from+i))
	}
	return all
}

// start starts the servers, and waits until all of them are ready.
func (l *locker) start(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, startTime)
	defer cancel()
	for _, s := range l.servers {
		if err := s.Start(func(start func() error) error { return start() }); err != nil {
			return err
		}
	}
	for i, url := range l.ready {
		for {
			_, err := ask(ctx, "GET", url, "")
			if err == nil {
				break
			}
			if s := l.servers[i]; !s.Running() {
				return fmt.Errorf("%s has ended: %s: %s", s.Name, s.Exit(), lastLine(s.Log))
			}
			if ctxtime.Sleep(ctx, pollEvery) != nil {
				return fmt.Errorf("wait for %s to be ready: %w: %w", l.servers[i].Name, context.Cause(ctx), err)
			}
		}
	}
	return nil
}

func lastLine(path string) string {
	b, _ := os.ReadFile(path) // best effort: the line only adds detail to an error
	lines := strings.Split(strings.TrimSpace(string(b)), "\n")
	return lines[len(lines)-1]
}

func (l *locker) stop() {
	for _, s := range l.servers {
		s.Kill()
	}
}

// ask sends a request, and returns the body of the answer. Any status but 200 is an error.
func ask(ctx context.Context, method, url, body string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(io.LimitReader(resp.Body, maxAnswer))
	if err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s", url, resp.Status)
	}
	return b, err
}

// version returns a program's name and version. The version is the last word of the first line
// that the program prints.
func version(path string, args ...string) string {
	b, err := exec.Command(path, args...).Output()
	line, _, _ := strings.Cut(string(b), "\n")
	words := strings.Fields(line)
	if err != nil || len(words) == 0 {
		return filepath.Base(path) + " of unknown version"
	}
	return filepath.Base(path) + " " + words[len(words)-1]
}

// client is a running lock client with its command.
type client struct {
	cmd   *exec.Cmd
	ended chan struct{} // closed when the client has been reaped
}

// run starts a lock client with a command. Their output goes to a file.
func (l *locker) run(dir string, from int, lock string, command ...string) (*client, error) {
	inv := l.command(from, lock, command...)
	log, err := os.OpenFile(filepath.Join(dir, "clients.log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	defer log.Close()
	cmd := exec.Command(inv.args[0], inv.args[1:]...)
	cmd.Env = append(os.Environ(), inv.env...)
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("start %s: %w", l.title, err)
	}
	c := &client{cmd: cmd, ended: make(chan struct{})}
	go func() {
		_ = cmd.Wait() // ProcessState says how it ended
		close(c.ended)
	}()
	return c, nil
}

func (c *client) pid() int { return c.cmd.Process.Pid }

func (c *client) hasEnded() bool {
	select {
	case <-c.ended:
		return true
	default:
		return false
	}
}

// end waits until the client ends. After the limit, it kills the client with all its
// descendants.
func (c *client) end(ctx context.Context, limit time.Duration) error {
	t := time.NewTimer(limit)
	defer t.Stop()
	select {
	case <-c.ended:
		return nil
	case <-t.C:
	case <-ctx.Done():
	}
	if c.hasEnded() {
		return nil
	}
	all := family(c.pid())
	kill(all...)
	<-c.ended
	reap(all[1:])
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return fmt.Errorf("%s did not end within %v of its command", filepath.Base(c.cmd.Path), limit)
}

// Prepare makes this process's namespaces ready for clusters. It sets loopback up, and removes
// environment variables that would change the programs' options.
func Prepare() error {
	for _, e := range os.Environ() {
		name, _, _ := strings.Cut(e, "=")
		if slices.ContainsFunc([]string{"ETCD", "LOCKERD_", "IPCLOCKER_", "LOCKER_", "GOMAXPROCS", "GOGC"}, func(p string) bool { return strings.HasPrefix(name, p) }) {
			if err := os.Unsetenv(name); err != nil {
				return err
			}
		}
	}
	if err := os.Setenv("LOCKERD_CLIENT_CONFIG", "off"); err != nil {
		return err
	}
	s, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("set up loopback: %w", err)
	}
	defer unix.Close(s)
	lo, err := unix.NewIfreq("lo")
	if err != nil {
		return fmt.Errorf("set up loopback: %w", err)
	}
	lo.SetUint16(unix.IFF_UP | unix.IFF_RUNNING)
	if err := unix.IoctlIfreq(s, unix.SIOCSIFFLAGS, lo); err != nil {
		return fmt.Errorf("set up loopback: %w", err)
	}
	return nil
}

// makeDir creates the directory for the files of one cluster and its clients.
func (p Programs) makeDir(name string) (string, error) {
	dir := filepath.Join(p.Dir, name)
	if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, os.ErrExist) {
		return "", err
	}
	return dir, nil
}

// machine describes the hardware that the servers, the clients and the test share.
func machine(dir string) string {
	disk := "and a disk of unknown type"
	var fs unix.Statfs_t
	if err := unix.Statfs(dir, &fs); err == nil {
		disk = "and one disk"
		if fs.Type == unix.TMPFS_MAGIC || fs.Type == unix.RAMFS_MAGIC {
			disk = "and use memory instead of a disk, so fsync costs nothing: give a --dir on a disk"
		}
	}
	return fmt.Sprintf("servers and clients share %d processors %s", runtime.NumCPU(), disk)
}

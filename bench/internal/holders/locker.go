package holders

import (
	"context"
	"encoding/json"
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

	"github.com/lockerd/lockerd/systest/farm"
)

const (
	pollEvery = 5 * time.Millisecond
	askTime   = 5 * time.Second
	maxAnswer = 1 << 20 // size limit for an HTTP answer, in bytes
)

// Setup is what a test runs with.
type Setup struct {
	Job     string   // path of versus-job, which calls [RunCommand]
	Dir     string   // a private directory, for sockets, numbers and logs
	Lockerd *Cluster // its servers need no key
	Etcd    *Cluster // nil leaves etcd out
}

// Cluster is a running cluster of one product, with default options.
type Cluster struct {
	Product string // its name, with the version of a peer
	Client  string // path of the lock client
	Servers []farm.Address
}

func (c *Cluster) about() string {
	return fmt.Sprintf("%s with default options, servers: %d", c.Product, len(c.Servers))
}

// rotated returns all servers, beginning with the one whose index is from.
func (c *Cluster) rotated(from int) []farm.Address {
	from %= len(c.Servers)
	return slices.Concat(c.Servers[from:], c.Servers[:from])
}

// locker is a way to run a command under a lock.
type locker struct {
	title   string
	about   string                                                    // describes the programs, for the report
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
func leased(c *Cluster, lease time.Duration) *locker {
	l := lockersh(c, "--lease", lease.String())
	l.title += " --lease " + lease.String()
	l.about = fmt.Sprintf("the same with a lease of %v, which lockersh renews; if the lease ends, "+
		"the next client gets the lock, and the old holder's lockersh kills its command as soon as it can", lease)
	return l
}

// lockersh returns a locker that uses lockersh.
func lockersh(c *Cluster, options ...string) *locker {
	l := &locker{title: ourTitle, about: c.about() + "; lockersh with default options, so the lock has no lease and lasts as long as the command's process"}
	l.command = func(from int, lock string, command ...string) invocation {
		var hosts []string
		for _, a := range c.rotated(from) {
			hosts = append(hosts, a.Host)
		}
		return invocation{
			args: slices.Concat([]string{c.Client, "--lock", lock}, options, []string{"--"}, command),
			env:  []string{"IPCLOCKER_HOST=" + strings.Join(hosts, ":"), fmt.Sprint("IPCLOCKER_PORT=", c.Servers[0].Port)},
		}
	}
	l.waiters = func(ctx context.Context, lock string) (int, error) {
		b, err := ask(ctx, "GET", "http://"+c.Servers[0].HTTP()+"/v1/locks", "")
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
	cmd.Env = append(farm.Environ(), inv.env...)
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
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
	kill(c.family())
	<-c.ended
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return fmt.Errorf("%s did not end within %v of its command", filepath.Base(c.cmd.Path), limit)
}

// machine describes the hardware that the servers, the clients and the test share.
func machine() string {
	return fmt.Sprintf("servers and clients share %d processors", runtime.NumCPU())
}

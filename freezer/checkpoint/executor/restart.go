package executor

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/internal/rules/shellword"
)

// prepareRestart checks a restart, and returns the function that carries it out.
func (x *Executor) prepareRestart(ctx context.Context, order uint64, s RestartSpec, locks Locks) (run func(context.Context) (string, error), err error) {
	if err := checkFile(s.File); err != nil {
		return nil, err
	}
	if len(s.Relocations) > checkpoint.MaxRelocations {
		return nil, fmt.Errorf("there are %d relocations, and at most %d are possible", len(s.Relocations), checkpoint.MaxRelocations)
	}
	if !s.Trust {
		if err := checkpoint.Trust(s.File); errors.Is(err, checkpoint.ErrUntrusted) {
			return nil, fmt.Errorf("%w, or use --trust", err)
		}
	}
	m, err := inspect(s.File)
	if err != nil {
		return nil, err
	}
	hold, err := findSuspended(ctx, m, s, locks)
	if err != nil {
		return nil, err
	}
	if _, err := checkpoint.Find(ctx); err != nil {
		return nil, err
	}
	return func(ctx context.Context) (string, error) { return x.restart(ctx, order, s, m, hold, locks) }, nil
}

// inspect reads the manifest of a file on this host. It does not block if the path is a FIFO.
func inspect(path string) (*checkpoint.Manifest, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("open the context file on this node: %w", err)
	}
	defer f.Close()
	if st, err := f.Stat(); err != nil || !st.Mode().IsRegular() {
		return nil, cmp.Or(err, fmt.Errorf("%s is not a regular file", path))
	}
	m, err := checkpoint.Inspect(f, false)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return m, nil
}

// findSuspended returns the suspended hold of a job, or nil if the job had no lock. It fails if
// the table does not keep the hold for this file, or if the saved job may still be running.
func findSuspended(ctx context.Context, m *checkpoint.Manifest, s RestartSpec, locks Locks) (*Hold, error) {
	if len(m.Locks) == 0 {
		if s.Lock != "" {
			return nil, fmt.Errorf("the job in %s had no lock when it was checkpointed", s.File)
		}
		return nil, nil
	}
	lock := m.Locks[0]
	if s.Lock != "" && !slices.ContainsFunc(m.Locks, func(l checkpoint.Lock) bool { return l.Name == s.Lock }) {
		return nil, fmt.Errorf("the job in %s had the lock %s, not %s", s.File, lock.Name, s.Lock)
	}
	holds, err := locks.Holds(ctx, lock.Name)
	if err != nil {
		return nil, err
	}
	for _, h := range holds {
		switch {
		case h.Suspended && h.Job == lock.Fence && h.ContextID != m.ID:
			return nil, fmt.Errorf("the lock %s is kept for the checkpoint %s, and %s is another checkpoint of the same job", lock.Name, h.Context, s.File)
		case h.Suspended && h.Job == lock.Fence && h.Ended:
			return &h, nil
		case h.Suspended && h.Job == lock.Fence:
			return nil, fmt.Errorf("the cluster does not know whether the job in %s, process %d of %s, has ended: start the node of that host, or give the lock up with lockctl break --fence %d %s", s.File, h.PID, h.Host, h.Fence, shellword.Last(lock.Name))
		case !h.Suspended && h.Fence == lock.Fence:
			return nil, fmt.Errorf("the job in %s is already running: it holds %s, with fence %d, as process %d of %s", s.File, lock.Name, h.Fence, h.PID, h.Host)
		}
	}
	if len(holds) > 0 {
		return nil, fmt.Errorf("the lock %s is no longer kept for the job in %s (fence %d): it is held by %s, with fence %d",
			lock.Name, s.File, lock.Fence, holds[0].Owner, holds[0].Fence)
	}
	return nil, fmt.Errorf("the lock %s is no longer kept for the job in %s: the hold with fence %d has ended", lock.Name, s.File, lock.Fence)
}

// restart restores the job, resumes its hold, and lets it run.
func (x *Executor) restart(ctx context.Context, order uint64, s RestartSpec, m *checkpoint.Manifest, hold *Hold, locks Locks) (string, error) {
	if err := removeStatus(s.File); err != nil {
		return "", err
	}
	forget, err := x.record(order, filepath.Dir(s.File))
	if err != nil {
		return "", err
	}
	defer forget()
	p, unkept, err := x.startParentFor(s, m, hold)
	if err != nil {
		return "", err
	}
	// Until the job runs, closing this connection ends the job and its parent.
	detach := context.AfterFunc(ctx, func() { _ = p.socket.Close() })
	fail := func(err error) (string, error) {
		detach()
		_ = p.socket.Close()
		e := p.killLeftovers(x.ctx, m)
		checkpoint.Sweep(filepath.Dir(s.File)) // if the parent was killed, it has left CRIU's image files there
		if ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		return "", errors.Join(err, e)
	}
	var made restored
	if err := p.ask(s, &made); err != nil {
		if p.shepherded {
			err = fmt.Errorf("%w; is %s of the same release as lockerd?", err, p.cmd.Path)
		}
		return fail(fmt.Errorf("ask the job's new parent to restore the job: %w", err))
	}
	if made.Failed != "" {
		return fail(errors.New(made.Failed))
	}
	v := verdict{Run: true}
	if hold != nil {
		v.Fence, err = x.resume(ctx, locks, hold.Fence, made)
		if err == nil && p.shepherded {
			v.Hold, err = describeResumed(ctx, locks, m.Locks[0], v.Fence)
		}
		if err != nil {
			return fail(err)
		}
	}
	// From here on, the end of the order (ctx) must no longer end the job.
	if !detach() {
		return fail(context.Cause(ctx))
	}
	var ran restored
	if err := p.ask(v, &ran); err != nil || ran.Failed != "" {
		return fail(fmt.Errorf("cannot start the restored job: %w", cmp.Or(err, errors.New(ran.Failed))))
	}
	x.work.Go(func() { x.follow(p, order, s.File) })
	if hold != nil {
		err := x.confirm(ctx, order, locks, v.Fence, made.Holder)
		if err != nil && (!p.shepherded || !locks.Refused(err)) { // lockersh may have released the lock, or ends the job
			return "", fmt.Errorf("the job runs, as process %d: %w", made.PID, err)
		}
	}
	text := fmt.Sprintf("%s, the eldest has pid %d", countProcesses(len(m.Processes)), made.PID)
	if hold != nil {
		text += fmt.Sprintf("; %s is held, with fence %d", strings.Join(hold.Locks, " "), v.Fence) + unkept
	}
	if made.Warning != "" {
		text += "; " + made.Warning
	}
	return text + "; the job's exit status will be in " + s.File + statusSuffix, nil
}

// resume asks the table to give the suspended hold to the restored job, and returns the new fence.
//
// If ctx ends first, the table may or may not have granted the lock, and the caller must kill the
// job before it runs. A late grant does no harm: when the killed job has ended, the table suspends
// the hold again, and keeps it for the job's file.
func (x *Executor) resume(ctx context.Context, locks Locks, fence uint64, job restored) (uint64, error) {
	type answer struct {
		fence uint64
		err   error
	}
	done := make(chan answer, 1)
	x.work.Go(func() {
		fence, err := locks.Resume(x.ctx, fence, job.ID, job.Holder)
		done <- answer{fence, err}
	})
	select {
	case a := <-done:
		return a.fence, a.err
	case <-ctx.Done():
		return 0, context.Cause(ctx)
	}
}

// confirm tells the table that the job runs. If ctx ends, the call goes on in the background.
// If this executor is closed first, the next executor tells the table, in [Executor.Recover].
func (x *Executor) confirm(ctx context.Context, order uint64, locks Locks, fence uint64, pid int) error {
	done := make(chan error, 1)
	x.work.Go(func() {
		err := locks.Runs(x.ctx, fence, pid)
		if err != nil && x.ctx.Err() == nil {
			x.log("the hold of a restarted job has already ended", "order", order, "pid", pid, "fence", fence, "error", err)
		}
		done <- err
	})
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return nil // the job already has its lock
	}
}

// parent is our handle on the job's parent process, which runs parentMain.
type parent struct {
	cmd        *exec.Cmd
	socket     *os.File
	answers    *json.Decoder
	shepherded bool // cmd is a lockersh, which runs the parent
}

func socketPair(flags int) (a, b *os.File, err error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|flags, 0)
	if err != nil {
		return nil, nil, fmt.Errorf("make a socket: %w", err)
	}
	return os.NewFile(uintptr(pair[0]), "parent"), os.NewFile(uintptr(pair[1]), "parent"), nil
}

func startParent() (*parent, error) {
	return startWithSocket(&exec.Cmd{Path: "/proc/self/exe", Args: []string{parentName}})
}

// startWithSocket starts a command with the parent's socket in front of its ExtraFiles.
func startWithSocket(cmd *exec.Cmd) (*parent, error) {
	ours, theirs, err := socketPair(unix.SOCK_NONBLOCK)
	if err != nil {
		return nil, err
	}
	defer theirs.Close()
	p := &parent{cmd: cmd, socket: ours, answers: json.NewDecoder(ours)}
	p.cmd.Dir = "/"
	p.cmd.ExtraFiles = append([]*os.File{theirs}, cmd.ExtraFiles...)
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := p.cmd.Start(); err != nil {
		_ = ours.Close()
		return nil, fmt.Errorf("start a parent for the job: %w", err)
	}
	return p, nil
}

func (p *parent) ask(question, answer any) error {
	if err := json.NewEncoder(p.socket).Encode(question); err != nil {
		return err
	}
	return p.answers.Decode(answer)
}

// killLeftovers cleans up after a failed restart. It waits until the parent has exited, and then
// kills all processes that are left in the parent's session. If the parent was killed, these are
// CRIU and the stopped job. The job is killed first, because it would start to run when CRIU ends.
func (p *parent) killLeftovers(ctx context.Context, m *checkpoint.Manifest) error {
	session := p.cmd.Process.Pid // cannot be reused before we have reaped the parent
	defer func() { _ = p.cmd.Wait() }()
	for {
		err := unix.Waitid(unix.P_PID, session, nil, unix.WEXITED|unix.WNOWAIT, nil)
		if err == nil {
			break
		}
		if err != unix.EINTR {
			return fmt.Errorf("wait for the job's parent: %w", err)
		}
	}
	for ctx.Err() == nil {
		pids, err := leftInSession(session, m)
		if err != nil || len(pids) == 0 {
			return err
		}
		if err := killInSession(ctx, session, pids); err != nil {
			return err
		}
	}
	return nil
}

// follow waits for the end of the job and logs it. It runs in the background, after the order has
// ended.
func (x *Executor) follow(p *parent, order uint64, file string) {
	defer p.socket.Close()
	stop := context.AfterFunc(x.ctx, func() { _ = p.socket.Close() })
	defer stop()
	var e ended
	if p.answers.Decode(&e) != nil {
		if stop() { // the executor is not closing, so the parent was killed
			_ = p.socket.Close()
			_ = p.cmd.Wait()
			if p.shepherded {
				x.log("a restarted job was killed", "order", order, "file", file, "lockersh", p.cmd.ProcessState)
			} else {
				x.log("the parent of a restarted job has ended before the job", "order", order, "file", file)
			}
		}
		return
	}
	if e.Failed != "" {
		x.log("the exit status of a restarted job could not be written", "order", order, "file", file+statusSuffix, "error", e.Failed)
	}
	status := syscall.WaitStatus(e.Status)
	if status.Signaled() {
		x.log("a restarted job has ended", "order", order, "file", file, "signal", status.Signal())
	} else {
		x.log("a restarted job has ended", "order", order, "file", file, "status", status.ExitStatus())
	}
	_ = p.cmd.Wait()
}

package freezer

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/freezer/internal/trust"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"golang.org/x/sys/unix"
)

// ErrHook is returned when a hook has failed, or cannot be trusted.
var ErrHook = errors.New("hook")

// hooks are the programs in a directory that prepare applications for a freeze, and let them
// continue after the thaw.
type hooks struct {
	dir        string
	journalDir string // the directory for journals; a file there lists the hooks that have begun
	timeout    time.Duration
	failed     func(order uint64, err error) // reports an error that no caller waits for
	outputs    sync.WaitGroup                // the goroutines that read the output of hooks

	// These two are for the executor.
	prepareLimit time.Duration
	pending      atomic.Int32 // how many hooks may still have to run with "thaw"
}

const (
	hooksSuffix = ".hooks"
	maxHooks    = 100 // the largest number of hooks in the directory
	// maxHookOutput is how many bytes of a hook's output are kept.
	maxHookOutput = 4 << 10
	// hookOutputWait is how long we wait for more output after a hook has failed.
	hookOutputWait = time.Second
	// turnFile is the lock of takeTurn, beside the journals.
	turnFile = "hooks.turn"
	// hookPause is the pause between two looks at that lock, or at the processes of a killed hook.
	hookPause = 10 * time.Millisecond
)

func newHooks(c ExecutorConfig, journalDir string) (*hooks, error) {
	dir, err := filepath.Abs(c.HooksDir)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrHook, err)
	}
	h := &hooks{dir: dir, journalDir: journalDir, timeout: cmp.Or(c.HookTimeout, DefaultHookTimeout), prepareLimit: prepareLimit}
	h.failed = func(order uint64, err error) { c.Log("a hook failed", "order", order, "error", err) }
	if h.timeout < 0 {
		return nil, fmt.Errorf("%w: the timeout %v is negative", ErrHook, h.timeout)
	}
	if signal.Ignored(syscall.SIGPIPE) {
		// If we kept ignoring SIGPIPE, hooks would ignore it too. A hook that writes to a closed
		// pipe might then never end. So catch the signal: hooks then start with its default action.
		signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	}
	_, err = h.list()
	return h, err
}

// list returns the hooks in the directory, sorted by name. It refuses programs that a user
// other than root could have changed, since root runs them.
func (h *hooks) list() (paths []string, err error) {
	if err := checkTrusted(h.dir); err != nil {
		return nil, err
	}
	entries, err := os.ReadDir(h.dir)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrHook, err)
	}
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), ".") { // before Stat: an editor's lock may be a dangling link
			continue
		}
		path := filepath.Join(h.dir, e.Name())
		st, err := os.Stat(path)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", ErrHook, err)
		}
		if !st.Mode().IsRegular() || st.Mode()&0o111 == 0 {
			continue
		}
		if err := checkTrusted(path); err != nil {
			return nil, err
		}
		paths = append(paths, path)
	}
	if len(paths) > maxHooks {
		return nil, fmt.Errorf("%w: %s has more than %d hooks", ErrHook, h.dir, maxHooks)
	}
	return paths, nil
}

// checkTrusted refuses a path that a user other than root could have changed.
func checkTrusted(path string) error {
	err := trust.Path(path, 0)
	switch e, refused := errors.AsType[*trust.Error](err); {
	case err == nil:
		return nil
	case !refused:
		return fmt.Errorf("%w: %w", ErrHook, err)
	case e.Foreign:
		return fmt.Errorf("%w: %s must be owned by root, and is owned by user %d", ErrHook, e.Path, e.Owner)
	default:
		return fmt.Errorf("%w: users other than root may write to %s (mode %04o): run chmod go-w on it", ErrHook, e.Path, e.Mode)
	}
}

// hookRun tracks the hooks that were run with "freeze" for one order. They must be run again
// with "thaw" after the thaw. A file beside the journals lists them, so that another process can
// do this if the companion is killed.
type hookRun struct {
	hooks *hooks
	file  *os.File // the file that lists the hooks; we hold its lock
	path  string
	rec   hookRecord
	begun []string // the paths of the hooks that have begun
	group int      // the process group of the hook that runs now; 0 for none
	size  int64    // the length of the file's complete lines, in bytes; set by readHookRun
}

// hookRecord is the first line of the file. Each hook adds up to three lines. Before the hook
// starts, we write its quoted path. Once it runs, we write "group PGID", with its process group.
// After it has ended, we write "group 0".
type hookRecord struct {
	Boot    string   `json:"boot"`
	Freeze  string   `json:"freeze"` // the ID of the freeze, which is also the name of its journal
	Order   uint64   `json:"order"`
	Action  string   `json:"action"`
	Targets []string `json:"targets"`
}

// takeTurn waits until no other process or goroutine runs hooks.
func (h *hooks) takeTurn(ctx context.Context) (release func(), err error) {
	path := filepath.Join(h.journalDir, turnFile)
	for ctx.Err() == nil {
		f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|unix.O_NOFOLLOW, 0o600)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", ErrHook, err)
		}
		locked := lockIfOrphaned(f)
		if locked && !isRemoved(f) { // the last holder may have removed the file meanwhile
			return func() {
				_ = os.Remove(path)
				_ = f.Close()
			}, nil
		}
		_ = f.Close()
		time.Sleep(hookPause)
	}
	return nil, fmt.Errorf("%w: waiting for the hooks of another order: %w", ErrHook, context.Cause(ctx))
}

func isRemoved(f *os.File) bool {
	var st unix.Stat_t
	err := unix.Fstat(int(f.Fd()), &st)
	return err == nil && st.Nlink == 0
}

// freeze runs the hooks before a freeze. If the returned hookRun is not nil, the caller must
// call its method thaw, even after an error.
func (h *hooks) freeze(ctx context.Context, rec hookRecord) (*hookRun, error) {
	release, err := h.takeTurn(ctx)
	if err != nil {
		return nil, err
	}
	defer release()
	paths, err := h.list()
	if err != nil || len(paths) == 0 {
		return nil, err
	}
	r := &hookRun{hooks: h, rec: rec}
	first, err := json.Marshal(&r.rec)
	if err != nil {
		return nil, err
	}
	// The file name must be unique, because it also marks the processes of this run: see mark.
	r.path = filepath.Join(h.journalDir, fmt.Sprintf("%d-%d%s", rec.Order, time.Now().UnixNano(), hooksSuffix))
	if r.file, err = createLocked(r.path, append(first, '\n')); err != nil {
		return nil, fmt.Errorf("record which hooks have begun: %w", err)
	}
	for _, path := range paths {
		if _, err := r.file.WriteString(strconv.Quote(path) + "\n"); err != nil {
			return r, fmt.Errorf("record which hooks have begun: %w", err)
		}
		r.begun = append(r.begun, path)
		if err := r.run(ctx, path, "freeze"); err != nil {
			return r, err
		}
	}
	return r, nil
}

// hookName is how LOCKERD_TARGETS names a target: by its path, or by its kind and pids.
func (t *Target) hookName() string {
	if t.Path != "" {
		return t.Path
	}
	return strings.TrimSpace(string(t.Kind) + " " + strings.Trim(fmt.Sprint(t.PIDs), "[]"))
}

// thaw runs the same hooks that freeze has run, now with the argument "thaw", the last one
// first. If a hook fails, thaw still runs the others.
func (r *hookRun) thaw() {
	release, err := r.hooks.takeTurn(context.Background())
	if err == nil { // otherwise they run out of turn, which is better than not at all
		defer release()
	}
	for _, path := range slices.Backward(r.begun) {
		if err := r.run(context.Background(), path, "thaw"); err != nil {
			r.hooks.failed(r.rec.Order, err)
		}
	}
	_ = os.Remove(r.path)
	_ = r.file.Close()
}

// run runs one hook with one argument, "freeze" or "thaw".
func (r *hookRun) run(ctx context.Context, path, argument string) error {
	// The cause tooLong distinguishes the hook's own timeout from a deadline of the caller.
	tooLong := errors.New("the hook's own timeout")
	ctx, cancel := context.WithTimeoutCause(ctx, r.hooks.timeout, tooLong)
	defer cancel()
	out, pipe, err := r.hooks.readOutput()
	if err != nil {
		return fmt.Errorf("%w %s %s: %w", ErrHook, filepath.Base(path), argument, err)
	}
	cmd := exec.CommandContext(ctx, path, argument)
	cmd.Env = append(
		os.Environ(),
		"LOCKERD_ORDER="+strconv.FormatUint(r.rec.Order, 10),
		"LOCKERD_ACTION="+r.rec.Action,
		"LOCKERD_TARGETS="+strings.Join(r.rec.Targets, "\n"),
		r.mark(),
	)
	cmd.Dir = "/"
	cmd.Stdout, cmd.Stderr = pipe, pipe
	// If this process dies, the kernel kills the hook (Pdeathsig), even before noteGroup has
	// recorded its process group. The kernel does not kill the processes that the hook has
	// started: recover does that.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	runtime.LockOSThread() // Pdeathsig acts when this thread ends, not when the process does
	defer runtime.UnlockOSThread()
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	err = cmd.Start()
	_ = pipe.Close()
	if err == nil {
		r.noteGroup(cmd.Process.Pid)
		err = cmd.Wait()
		if err != nil && ctx.Err() != nil {
			r.killRunningHook()
		}
		r.noteGroup(0)
	}
	switch name := filepath.Base(path); {
	case err == nil:
		return nil
	case context.Cause(ctx) == tooLong:
		return fmt.Errorf("%w %s %s did not end within %v", ErrHook, name, argument, r.hooks.timeout)
	case ctx.Err() != nil:
		return fmt.Errorf("%w %s %s: %w", ErrHook, name, argument, context.Cause(ctx))
	default:
		return fmt.Errorf("%w %s %s: %w%s", ErrHook, name, argument, err, out.lastLine())
	}
}

// mark returns an environment variable that is unique to this run. The hooks get it, and their
// descendants inherit it. hookRun.members uses the variable to recognise these processes.
func (r *hookRun) mark() string { return "LOCKERD_HOOK_RUN=" + filepath.Base(r.path) }

// noteGroup records the process group of the running hook, or 0 after its end. If the write
// fails and this process dies, recover cannot kill the processes that the hook has started.
func (r *hookRun) noteGroup(group int) {
	r.group = group
	_, _ = fmt.Fprintf(r.file, "group %d\n", group)
}

// killRunningHook kills the hook that was running when its order or its companion ended, with all
// processes that it has started in its process group. Otherwise that hook could pause an
// application after the "thaw" hooks have told the application to continue.
func (r *hookRun) killRunningHook() {
	if r.group == 0 {
		return
	}
	for until := time.Now().Add(r.hooks.timeout); ; time.Sleep(hookPause) {
		left, err := r.members()
		if err == nil && len(left) == 0 {
			return
		}
		if err != nil || time.Now().After(until) {
			r.hooks.failed(r.rec.Order, errors.Join(fmt.Errorf("the processes %v of a killed hook may still run", left), err))
			return
		}
		for _, pid := range left {
			_ = unix.Kill(pid, unix.SIGKILL)
		}
	}
}

// members returns the processes in the process group r.group. An unrelated group may have reused
// that id, so members leaves out processes without r.mark() in their environment.
func (r *hookRun) members() (pids []int, err error) {
	all, err := allProcesses()
	for _, pid := range all {
		if group, err := unix.Getpgid(int(pid)); err != nil || group != r.group {
			continue
		}
		environ, err := procfs.Of(pid).Environ() // empty once it has ended
		if err == nil && slices.Contains(slices.Collect(environ), r.mark()) {
			pids = append(pids, int(pid))
		}
	}
	return pids, err
}

// recover finds the hooks that a killed companion ran with "freeze", but not with "thaw". It runs the
// hooks of each freeze with "thaw" as soon as everything in that freeze is thawed. It does not
// thaw anything itself: the guards do that. recover stops waiting for the guards when its context
// ends, which happens in Executor.Close.
func (h *hooks) recover(closing context.Context) {
	for !h.recoverThawed() {
		select {
		case <-closing.Done():
			return
		case <-time.After(watchPause):
		}
	}
}

// recoverThawed does the work of recover for the freezes that are thawed. It returns false if
// recover has to try again: some freeze is not thawed yet, the directory cannot be read, or this
// process has no free descriptor.
func (h *hooks) recoverThawed() (all bool) {
	paths, err := listFiles(h.journalDir, hooksSuffix)
	all = err == nil
	for _, path := range paths {
		f, err := os.OpenFile(path, os.O_RDWR|unix.O_NOFOLLOW, 0)
		if err != nil {
			if errors.Is(err, unix.EMFILE) || errors.Is(err, unix.ENFILE) {
				all = false // try again when descriptors are free
			}
			continue
		}
		if !lockIfOrphaned(f) {
			_ = f.Close() // its companion is alive
			continue
		}
		if isRemoved(f) {
			_ = f.Close() // its companion has just finished
			continue
		}
		r, err := readHookRun(f)
		if err == nil && r.rec.Boot == bootID() && hasJournal(h.journalDir, r.rec.Freeze) {
			_ = f.Close()
			all = false
			continue
		}
		r.hooks, r.file, r.path = h, f, path
		if err == nil && r.rec.Boot != bootID() {
			err = errors.New("the host has restarted since the freeze")
		}
		if err != nil {
			h.failed(r.rec.Order, fmt.Errorf("cannot run the thaw hooks that %s lists: %w", path, err))
			r.begun, r.group = nil, 0
		}
		_ = f.Truncate(r.size) // drop an incomplete last line, because r.thaw appends more lines
		_, _ = f.Seek(r.size, io.SeekStart)
		r.killRunningHook()
		h.pending.Add(int32(len(r.begun)))
		r.thaw()
		h.pending.Add(-int32(len(r.begun)))
	}
	return all
}

// thawLimit is how long it may take to run all pending hooks with "thaw", one after another.
func (h *hooks) thawLimit() time.Duration {
	return time.Duration(h.pending.Load()) * (h.timeout + hookOutputWait)
}

// readHookRun reads the file that freeze has written. An incomplete last line is ignored. That is
// safe, because a hook starts only after its line is complete.
func readHookRun(f io.Reader) (*hookRun, error) {
	r := &hookRun{}
	in := bufio.NewReader(io.LimitReader(f, maxJournal))
	for first := true; ; first = false {
		line, err := in.ReadString('\n')
		if err != nil {
			if first {
				return r, errJournal
			}
			return r, nil
		}
		r.size += int64(len(line))
		if first {
			if err := json.Unmarshal([]byte(line), &r.rec); err != nil {
				return r, fmt.Errorf("%w: %w", errJournal, err)
			}
			continue
		}
		if word, ok := strings.CutPrefix(line, "group "); ok {
			group, err := strconv.ParseUint(strings.TrimSuffix(word, "\n"), 10, 31)
			if err != nil {
				return r, fmt.Errorf("%w: line %.80q", errJournal, line)
			}
			r.group = int(group)
			continue
		}
		path, err := strconv.Unquote(strings.TrimSuffix(line, "\n"))
		if err != nil || len(r.begun) == maxHooks {
			return r, fmt.Errorf("%w: line %.80q", errJournal, line)
		}
		r.begun = append(r.begun, path)
	}
}

// readOutput makes the pipe for the output of a hook, and reads it until the hook and all its
// descendants have closed it. The caller closes its own copy.
func (h *hooks) readOutput() (out *tail, pipe *os.File, err error) {
	in, pipe, err := os.Pipe()
	if err != nil {
		return nil, nil, err
	}
	out = &tail{ended: make(chan struct{})}
	h.outputs.Go(func() {
		_, _ = io.Copy(out, in)
		_ = in.Close()
		close(out.ended)
	})
	return out, pipe, nil
}

// tail keeps the end of what is written to it.
type tail struct {
	mu    sync.Mutex
	text  []byte
	ended chan struct{}
}

func (t *tail) Write(p []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.text = append(t.text, p...)
	if over := len(t.text) - maxHookOutput; over > 0 {
		t.text = append(t.text[:0], t.text[over:]...)
	}
	return len(p), nil
}

// lastLine returns the last line of the output, in a form that can be appended to an error.
func (t *tail) lastLine() string {
	select {
	case <-t.ended:
	case <-time.After(hookOutputWait):
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	text := bytes.TrimSpace(t.text)
	text = text[bytes.LastIndexByte(text, '\n')+1:]
	if len(text) == 0 {
		return ""
	}
	return fmt.Sprintf(": %.200q", text)
}

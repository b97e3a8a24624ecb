package freezer

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// The hooks of an order are run by a companion of its guard. Like the guard, the companion
// outlives the executor, and no freeze stops it. It is a process of its own, because hooks must not inherit
// the guard's priority and limits, and because the thaw hooks must also run if the guard is killed.
//
//	to the companion    {"op":"hello","hooks":{...}}    with a pidfd of the guard
//	from the companion  {"op":"prepared"}               the hooks have run with "freeze"
//	                    {"op":"failed","error":"..."}   instead of that; or later, for a hook with "thaw"
//	                    {"op":"thawed"}                 the hooks have run with "thaw"
//
// The executor gives the preparation up by closing its direction of the socket.
const companionName = "freezer-hooks"

// hookOrder tells a companion what to do.
type hookOrder struct {
	hookRecord
	Dir        string        `json:"dir"`
	JournalDir string        `json:"journal_dir"`
	Timeout    time.Duration `json:"timeout"`          // for each hook
	Within     time.Duration `json:"within,omitempty"` // the order ends unless its freeze begins in this time
}

// prepareLimit is hookOrder.Within for an order with a lease. The lease counts only from the freeze, but
// the applications must not wait for ever for an executor that hangs before it. A cluster allows half as long.
const prepareLimit = 2 * time.Minute

// errGivenUp ends the companion's error if the executor has given the preparation up.
var errGivenUp = errors.New("given up")

// companionMain is the main function of a companion.
func companionMain() int {
	// The companion ends with its guard. It catches these signals, because hooks would inherit an ignored one.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP, syscall.SIGINT, syscall.SIGTERM, syscall.SIGPIPE)
	unix.CloseOnExec(guardSocket)
	sock, err := newPackets(guardSocket)
	if err != nil {
		return 1
	}
	m, guard, err := sock.receive()
	if err != nil || m.Hooks == nil || guard < 0 {
		return 1
	}
	o := m.Hooks
	_ = os.WriteFile("/proc/self/comm", []byte(companionName), 0) // see isGuard
	report := func(err error) { _ = sock.send(errorMessage(opFailed, err), -1) }
	h := &hooks{dir: o.Dir, journalDir: o.JournalDir, timeout: o.Timeout, failed: func(_ uint64, err error) { report(err) }}

	ctx, cancel := context.WithCancelCause(context.Background())
	go func() { // ends with the executor's direction of the socket, or with this process
		_, _, _ = sock.receive()
		cancel(errGivenUp)
	}()
	if o.Within > 0 {
		time.AfterFunc(o.Within, func() { endUnusedGuard(o, guard) })
	}
	r, err := h.freeze(ctx, o.hookRecord)
	if err != nil {
		report(err)
	} else {
		_ = sock.send(message{Op: opPrepared}, -1)
	}
	if r != nil {
		awaitThawed(o, guard)
		r.thaw()
	}
	_ = sock.send(message{Op: opThawed}, -1)
	h.outputs.Wait() // a client or a daemon of a hook would die at its next line
	return 0
}

// endUnusedGuard ends a guard whose freeze has not begun.
func endUnusedGuard(o *hookOrder, guard int) {
	all, _ := liveRecords(o.JournalDir)
	if slices.ContainsFunc(all, func(r record) bool { return r.ID == o.Freeze && r.Since.IsZero() }) {
		_ = unix.PidfdSendSignal(guard, unix.SIGTERM, nil, 0)
	}
}

// awaitThawed waits for the end of the guard, and thaws what the guard has left frozen.
func awaitThawed(o *hookOrder, guard int) {
	for ended := 0; ended <= 0; { // poll fails only for a signal
		ended, _ = unix.Poll([]unix.PollFd{{Fd: int32(guard), Events: unix.POLLIN}}, -1)
	}
	for pause := time.Duration(0); hasJournal(o.JournalDir, o.Freeze); pause = watchPause {
		time.Sleep(pause)
		_, _ = Recover(o.JournalDir) // an executor tries too, and logs the errors
	}
}

// companion is the executor's end of the connection to a companion.
type companion struct {
	hooks    *hooks
	count    int32 // the number of hooks
	sock     *packets
	prepared chan error    // gets the result of the hooks with "freeze"
	done     chan struct{} // closed when the hooks have run with "thaw", or the companion is lost
	lost     bool          // set before done is closed
}

// startCompanion starts the companion for a prepared guard. It returns nil if there are no hooks.
func (h *hooks) startCompanion(g *Guard, rec hookRecord, leased bool) (*companion, error) {
	paths, err := h.list()
	if err != nil || len(paths) == 0 {
		return nil, err
	}
	o := &hookOrder{hookRecord: rec, Dir: h.dir, JournalDir: h.journalDir, Timeout: h.timeout}
	if leased {
		o.Within = h.prepareLimit
	}
	sock, theirs, err := socketPair()
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrHook, err)
	}
	socket := os.NewFile(uintptr(theirs), "socket")
	defer socket.Close()
	cmd := &exec.Cmd{
		Path: "/proc/self/exe", Args: []string{companionName}, Dir: "/",
		ExtraFiles: []*os.File{socket}, SysProcAttr: &syscall.SysProcAttr{Setsid: true},
	}
	err = g.sendWithPidfd(sock, message{Op: opHello, Hooks: o})
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		sock.close()
		return nil, fmt.Errorf("%w: start the process that runs the hooks: %w", ErrHook, err)
	}
	c := &companion{hooks: h, count: int32(len(paths)), sock: sock, prepared: make(chan error, 1), done: make(chan struct{})}
	h.pending.Add(c.count)
	go c.listen(cmd, g, rec.Order)
	return c, nil
}

// listen follows the companion until its process has ended.
func (c *companion) listen(cmd *exec.Cmd, g *Guard, order uint64) {
	answer := c.prepared
	m, _, err := c.sock.receive()
	for ; err == nil && m.Op != opThawed; m, _, err = c.sock.receive() {
		if answer != nil {
			answer <- m.failure()
			answer = nil
		} else {
			c.hooks.failed(order, m.failure())
		}
	}
	c.sock.close()
	c.hooks.pending.Add(-c.count)
	if err == nil {
		close(c.done)
		_ = cmd.Wait()
		return
	}
	// Without its reader, a hook's client may die unnoticed. So the freeze is no longer worth anything.
	g.Close()
	_ = cmd.Wait() // the companion has then lost the lock on its list of hooks
	lost := fmt.Errorf("%w: the process that runs the hooks has ended: %v", ErrHook, cmd.ProcessState)
	if answer != nil {
		answer <- lost
	} else {
		c.hooks.failed(order, lost)
	}
	c.lost = true
	close(c.done)
}

// awaitPrepared waits until the hooks have run with "freeze".
func (c *companion) awaitPrepared(ctx context.Context) error {
	var err error
	select {
	case err = <-c.prepared:
	case <-ctx.Done():
		c.sock.shutDown(unix.SHUT_WR)
		return c.givenUp(context.Cause(ctx))
	}
	if err != nil {
		return &kindError{text: err.Error(), kind: ErrHook}
	}
	return nil
}

// givenUp returns the error for a preparation that the caller has ended. It names the hook that was running.
func (c *companion) givenUp(cause error) error {
	select {
	case err := <-c.prepared:
		if err != nil {
			return fmt.Errorf("%w: %w", &kindError{text: err.Error(), kind: ErrHook}, cause)
		}
	case <-time.After(hookOutputWait):
	}
	return cause
}

// awaitThawHooks waits until the hooks have run with "thaw". Call it when everything is thawed.
func (c *companion) awaitThawHooks(closing context.Context) {
	<-c.done
	if c.lost {
		c.hooks.recover(closing)
	}
}

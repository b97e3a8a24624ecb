package checkpoint

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/pidfd"
)

// criuScript runs CRIU and reports its exit status to the requester, the process that called
// startCRIU. It then waits until the requester has closed criuProcess.keepAlive or has ended,
// and removes the private directory. The script's descriptors are:
//
//	3  the read end of the keepAlive pipe
//	4  the pipe for CRIU's exit status
//	5  the lock file of the private directory
//	6  the private directory
//
// The script ignores SIGXFSZ, and CRIU inherits that. So when abort lowers CRIU's file size limit,
// CRIU is not killed: its write fails, and it cleans up.
const criuScript = `dir=$1
shift
trap '' XFSZ
"$@" 3<&- 4>&- 6<&-
status=$?
trap '' PIPE
echo $status >&4
exec 4>&-
read -r never <&3
rm -rf /proc/self/fd/6/*
exec rmdir -- "$dir"`

// dumpLog is the name of CRIU's log in the private directory.
const dumpLog = "dump.log"

// criuProcess is a running "criu dump". Its parent is a shell (criuScript) that can outlive us.
type criuProcess struct {
	hook      // zero without keepFrozen
	cmd       *exec.Cmd
	private   *privateDir
	keepAlive *os.File // the shell ends after this is closed
	status    *os.File // the shell writes CRIU's exit status here
	finished  chan error
	patience  time.Duration // how long abort waits for CRIU to end, before it kills CRIU
	exited    bool          // CRIU is known to have ended by itself, so it need not be aborted
}

// startCRIU starts CRIU. With keepFrozen, CRIU keeps the processes frozen until release is
// called.
func startCRIU(private *privateDir, criu string, args []string, keepFrozen bool) (_ *criuProcess, err error) {
	c := &criuProcess{private: private, finished: make(chan error, 1), patience: giveUpTimeout}
	var keepAliveEnd, statusEnd *os.File
	defer func() {
		closeAll(keepAliveEnd, statusEnd)
		if err != nil {
			closeAll(c.keepAlive, c.status, c.frozen, c.verdict)
		}
	}()
	if keepAliveEnd, c.keepAlive, err = os.Pipe(); err != nil {
		return nil, err
	}
	if c.status, statusEnd, err = os.Pipe(); err != nil {
		return nil, err
	}
	if keepFrozen {
		if err := c.prepare(private); err != nil {
			return nil, err
		}
		args = append(args, c.arguments()...)
	}
	c.cmd = exec.Command("/bin/sh", append([]string{"-c", criuScript, "checkpoint-shell", private.dir, criu}, args...)...)
	c.cmd.ExtraFiles = []*os.File{keepAliveEnd, statusEnd, private.lock, private.handle}
	output, err := outputFile(private.path(dumpLog))
	if err != nil {
		return nil, err
	}
	defer output.Close()
	c.cmd.Stdout, c.cmd.Stderr = output, output
	c.cmd.Dir = "/"
	c.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := c.cmd.Start(); err != nil {
		return nil, fmt.Errorf("start CRIU: %w", err)
	}
	go func() { c.finished <- c.result() }() // returns when CRIU has ended; see criuProcess.end
	return c, nil
}

func closeAll(files ...*os.File) {
	for _, f := range files {
		if f != nil {
			_ = f.Close()
		}
	}
}

// errCRIU says that CRIU failed, and that its log may say why.
var errCRIU = errors.New("CRIU failed")

// result waits for CRIU's status.
func (c *criuProcess) result() error {
	text, err := io.ReadAll(c.status)
	if err != nil {
		return err
	}
	switch status, err := strconv.Atoi(strings.TrimSpace(string(text))); {
	case err != nil:
		return fail(Temp, syscall.EINTR, "the shell that runs CRIU was killed")
	case status == 0:
		return nil
	case status > 128:
		return fail(Temp, syscall.EINTR, "CRIU was killed by signal %d", status-128)
	default:
		return errCRIU
	}
}

// waitFrozen returns when the images are complete, and the processes are still frozen.
func (c *criuProcess) waitFrozen(ctx context.Context) error {
	said := make(chan error, 1)
	go func() { said <- c.await() }()
	select {
	case err := <-said:
		return err
	case err := <-c.finished:
		if err == nil {
			err = errors.New("CRIU ended before it reported complete images")
		}
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// wait returns when CRIU has ended.
func (c *criuProcess) wait(ctx context.Context) error {
	select {
	case err := <-c.finished:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// finish calls release, and waits for CRIU's end even if ctx ends.
func (c *criuProcess) finish(ctx context.Context) error {
	if err := c.release(); err != nil {
		return err
	}
	err := c.wait(context.WithoutCancel(ctx))
	c.exited = err == nil
	return err
}

// end lets the processes run on, if they are still frozen, and waits for CRIU and the shell. If
// early is true, it first makes CRIU give up. Afterwards the private directory is gone, and no
// process writes there any more.
func (c *criuProcess) end(early bool) {
	closeAll(c.verdict, c.keepAlive)
	if early {
		c.abort()
	}
	// The shell normally ends after CRIU. But if the shell was killed, CRIU may still run in the
	// shell's process group. It is safe to signal that group: its number cannot be reused
	// before we have reaped the shell.
	if !c.shellExited() {
		c.abort()
	}
	// CRIU probes some kernel features in a stopped child. If CRIU is killed during such a probe,
	// the child stays behind in the group.
	c.killGroup()
	_ = c.cmd.Wait()
	closeAll(c.status, c.frozen)
	c.private.remove()
}

// abort makes CRIU end early, if possible without killing it. CRIU runs its own code inside the
// job's processes. If CRIU is killed before it has restored their registers, they can crash.
//
// abort therefore sets CRIU's file size limit to 0 (RLIMIT_FSIZE of getrlimit(2)). CRIU's next
// write fails, and CRIU restores the registers and exits. abort kills CRIU only if that takes
// longer than c.patience.
func (c *criuProcess) abort() {
	none := &unix.Rlimit{}
	c.eachInGroup(c.patience, func(pid int, _ *pidfd.Handle) { _ = unix.Prlimit(pid, unix.RLIMIT_FSIZE, none, nil) })
	c.killGroup()
}

// killGroup kills all processes in the shell's process group, except the shell.
func (c *criuProcess) killGroup() {
	c.eachInGroup(killTimeout, func(_ int, process *pidfd.Handle) { _ = process.Signal(syscall.SIGKILL) })
}

// shellExited waits for the end of the shell without reaping it. It returns false if the shell was
// killed.
func (c *criuProcess) shellExited() bool {
	var info unix.Siginfo
	for {
		switch err := unix.Waitid(unix.P_PID, c.cmd.Process.Pid, &info, unix.WEXITED|unix.WNOWAIT, nil); err {
		case unix.EINTR:
		case nil:
			return info.Code == cldExited
		default:
			return false
		}
	}
}

// cldExited is CLD_EXITED of waitid(2).
const cldExited = 1

const (
	// giveUpTimeout is the default for how long CRIU may take to give up.
	giveUpTimeout = 10 * time.Second
	// killTimeout is how long a killed CRIU may take to end. It may be in the kernel, waiting for
	// a disk.
	killTimeout = 10 * time.Second
)

// eachInGroup calls do for every living process in the shell's process group. It skips the shell,
// which must stay to wait for CRIU. It repeats the calls until these processes and the shell have
// all ended, or until the timeout has passed.
func (c *criuProcess) eachInGroup(timeout time.Duration, do func(pid int, process *pidfd.Handle)) {
	shell := c.cmd.Process.Pid
	repeat(timeout, func(all table) (done bool) {
		done = !all[shell].lives()
		for pid, p := range all {
			if p.group == shell && pid != shell && p.lives() {
				done = false
				c.withPidfd(pid, do)
			}
		}
		return done
	})
}

func (c *criuProcess) withPidfd(pid int, do func(pid int, process *pidfd.Handle)) {
	process := pidfd.Open(pid)
	if process == nil {
		return
	}
	defer process.Close()
	if p, err := readProcess(pid); err == nil && p.group == c.cmd.Process.Pid { // the pid may have been reused
		do(pid, process)
	}
}

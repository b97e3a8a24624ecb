package testhost

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"
)

// Host is one boot of a host. Several goroutines may use it.
type Host struct {
	Name string

	init *exec.Cmd
	off  atomic.Bool
}

// initScript is the host's first process. Its mounts are slaves: they reach no other namespace, and
// do not keep a disk in use that the test unmounts. The shell reaps orphans while it waits for cat.
// cat ends when this program does, and the kernel then kills all processes of the host.
const initScript = `set -e
mount --make-rslave /
mount -n -t proc proc /proc
mount -n -t tmpfs -o mode=755 run /run
echo "$1" >/proc/sys/kernel/hostname
umask 022
cat /proc/sys/kernel/random/uuid >/run/boot_id
mount -n --bind /run/boot_id /proc/sys/kernel/random/boot_id
echo up
exec >/dev/null 2>&1
cat
exit`

// Boot starts a host in the network namespace of the calling thread.
func Boot(name string) (*Host, error) {
	cmd := exec.Command("sh", "-c", initScript, "init", name)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Cloneflags: unix.CLONE_NEWPID | unix.CLONE_NEWNS | unix.CLONE_NEWUTS}
	out, err := cmd.StdoutPipe()
	cmd.Stderr = cmd.Stdout
	if err == nil {
		_, err = cmd.StdinPipe() // stays open until Wait
	}
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return nil, fmt.Errorf("boot %s: %w", name, err)
	}
	h := &Host{Name: name, init: cmd}
	if said, _ := io.ReadAll(out); !strings.HasSuffix("\n"+string(said), "\nup\n") {
		h.PowerOff()
		return nil, fmt.Errorf("boot %s: %s", name, strings.TrimSpace(string(said)))
	}
	return h, nil
}

// PowerOff kills all processes of the host, and waits until they are gone. That includes our own
// children there, so other goroutines must be waiting for those.
func (h *Host) PowerOff() {
	h.off.Store(true)
	_ = h.init.Process.Kill() // an error means that it has ended
	_ = h.init.Wait()
}

// Off says whether PowerOff was called.
func (h *Host) Off() bool { return h.off.Load() }

// Within calls f on a thread that is on the host, in the directory /. Processes that f starts run
// on the host. They must have no Pdeathsig, because the thread ends with the call.
func (h *Host) Within(f func() error) error {
	return spendThread(func() error {
		err := h.enter()
		if err != nil {
			return fmt.Errorf("enter %s: %w", h.Name, err)
		}
		return f()
	})
}

// spendThread calls f on a thread that ends afterwards. That is not the main thread, which cannot end, and
// whose namespaces /proc/PID shows as those of the whole program. Nor is it a thread with children, which
// may have a Pdeathsig.
func spendThread(f func() error) error {
	result := make(chan error)
	go func() {
		runtime.LockOSThread()
		if unix.Gettid() == os.Getpid() || threadHasChildren() {
			defer runtime.UnlockOSThread()
			result <- spendThread(f) // while we occupy this thread, the next goroutine gets another one
			return
		}
		result <- f()
	}()
	return <-result
}

// threadHasChildren reaps nothing. Without children, waitid(2) fails with ECHILD.
func threadHasChildren() bool {
	return unix.Waitid(unix.P_ALL, 0, new(unix.Siginfo), unix.WEXITED|unix.WNOHANG|unix.WNOWAIT|unix.WNOTHREAD, nil) == nil
}

// enter moves this thread to the host for good.
func (h *Host) enter() error {
	// A thread that shares its root directory cannot change its mount namespace: see setns(2).
	if err := unix.Unshare(unix.CLONE_FS); err != nil {
		return err
	}
	var refused error
	err := h.init.Process.WithHandle(func(pidfd uintptr) {
		refused = unix.Setns(int(pidfd), unix.CLONE_NEWPID|unix.CLONE_NEWNS|unix.CLONE_NEWUTS|unix.CLONE_NEWNET)
	})
	if err != nil {
		return err
	}
	return refused
}

// Run runs a command on the host. An error contains the command's output.
func (h *Host) Run(cmd *exec.Cmd) error {
	return h.Within(func() error {
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("%v on %s: %w: %s", cmd, h.Name, err, strings.TrimSpace(string(out)))
		}
		return nil
	})
}

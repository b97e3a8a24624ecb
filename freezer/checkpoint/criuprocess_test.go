package checkpoint

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testwait"
)

// fakeCRIU writes a script, and returns its path. No other test may fork meanwhile: the child
// would have the file open for writing, and execve(2) would fail with ETXTBSY.
func fakeCRIU(t *testing.T, script string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "criu")
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	if err := os.WriteFile(path, []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	return path
}

// busyCRIU is a fake CRIU that is always busy. Several processes create files in the private
// directory again and again. The script's first argument is that directory. The second one is a
// file that the fake CRIU creates when it has begun. If the third argument is not empty, the
// fake CRIU does not give up after a write error.
const busyCRIU = `#!/bin/sh
work() { while mkdir -p "$1/images"; echo x >"$1/images/x" || [ "$3" ]; do :; done 2>/dev/null; }
for i in 1 2 3; do work "$1" "$2" "$3" & done
: >"$2"
work "$1" "$2" "$3"
wait
`

// If a checkpoint is aborted, or its shell is killed, the private directory is removed, and no
// process is left that could create it again. CRIU gets time to give up by itself, because it
// must restore the registers of the processes before it ends. It is killed only if it does not
// give up.
func TestAbortedCRIULeavesNothing(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name     string
		kill     bool   // the shell is killed
		stubborn string // if not "", CRIU does not give up
	}{
		{"aborted", false, ""},
		{"shell killed", true, ""},
		{"aborted, CRIU does not give up", false, "yes"},
		{"shell killed, CRIU does not give up", true, "yes"},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := t.TempDir()
			program, begun := fakeCRIU(t, busyCRIU), filepath.Join(t.TempDir(), "begun")
			private, err := newPrivateDir(dir)
			if err != nil {
				t.Fatal(err)
			}
			k, err := startCRIU(private, program, []string{private.prefix, begun, c.stubborn}, false)
			if err != nil {
				t.Fatal(err)
			}
			group := k.cmd.Process.Pid
			testwait.Until(t, "the fake CRIU to begin", func() bool { return fileExists(begun) })
			k.patience = time.Minute
			if c.stubborn != "" {
				k.patience = 100 * time.Millisecond
			}
			if c.kill {
				if err := k.cmd.Process.Kill(); err != nil {
					t.Fatal(err)
				}
			}
			k.end(!c.kill)
			if s, ok := k.cmd.ProcessState.Sys().(syscall.WaitStatus); !c.kill && c.stubborn == "" && (!ok || !s.Exited()) {
				t.Errorf("CRIU gave up by itself, but its shell ended with %v; want an exit status", k.cmd.ProcessState)
			}
			checkNoPrivateDirs(t, dir)
			all, err := readTable()
			if err != nil {
				t.Fatal(err)
			}
			for pid, p := range all {
				if p.group == group && p.lives() {
					t.Errorf("process %d of the fake CRIU still runs", pid)
					_ = syscall.Kill(pid, syscall.SIGKILL)
				}
			}
		})
	}
}

// The program that asked for a checkpoint can be killed while CRIU works. The shell around CRIU
// then cannot report the result, but it still removes the private directory.
func TestKilledRequesterLeavesNothing(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	program, goOn := fakeCRIU(t, "#!/bin/sh\nread -r never <\"$1\"\nexit 1\n"), filepath.Join(t.TempDir(), "go")
	if err := syscall.Mkfifo(goOn, 0o600); err != nil {
		t.Fatal(err)
	}
	private, err := newPrivateDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	k, err := startCRIU(private, program, []string{goOn}, false)
	if err != nil {
		t.Fatal(err)
	}
	closeAll(k.status, k.keepAlive) // as the kernel does when the requester dies
	f, err := os.OpenFile(goOn, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	_ = f.Close()
	if err := k.cmd.Wait(); err != nil {
		t.Errorf("the shell around CRIU failed: %v", err)
	}
	checkNoPrivateDirs(t, dir)
	_ = private.lock.Close()
}

func fileExists(path string) bool { _, err := os.Stat(path); return err == nil }

// heldCRIU starts the real CRIU only when the file $HOLD is gone. Until then, the probe process
// of a preflight stays alive, so a slow test cannot miss it.
const heldCRIU = `#!/bin/sh
[ "$1" = --version ] || while [ -e "$HOLD" ]; do sleep 0.01; done
exec "$REAL_CRIU" "$@"
`

// If a preflight is killed, its processes end, and the next preflight can remove the files
// that it left.
func TestFilesOfAKilledPreflightAreRemoved(t *testing.T) {
	t.Parallel()
	criu, dir, hold := needCRIU(t), t.TempDir(), t.TempDir()
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = append(os.Environ(), roleVariable+"=preflight", "TMPDIR="+dir, "GORACE=atexit_sleep_ms=0",
		CRIUVariable+"="+fakeCRIU(t, heldCRIU), "REAL_CRIU="+criu.Path, "HOLD="+hold)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	cmd.Stderr = os.Stderr
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	kill := func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	}
	defer kill()
	probe := 0
	testwait.Until(t, "the probe process of the preflight", func() bool {
		for _, pid := range tree(cmd.Process.Pid) {
			if text, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/cmdline"); strings.HasPrefix(string(text), probeName) {
				probe = pid
			}
		}
		return probe != 0
	})
	if err := os.Remove(hold); err != nil {
		t.Fatal(err)
	}
	kill()
	testwait.Until(t, "the probe to end", func() bool {
		p, err := readProcess(probe)
		return err != nil || !p.lives()
	})
	// CRIU may still be running for a moment.
	testwait.Until(t, "an empty directory", func() bool {
		Sweep(dir)
		left, err := os.ReadDir(dir)
		return err == nil && len(left) == 0
	}, func() string {
		left, _ := filepath.Glob(dir + "/.*")
		return strings.Join(left, " ")
	})
}

// preflighter runs preflights until one fails.
func preflighter([]string) {
	c, err := Find(context.Background())
	for err == nil {
		err = c.Preflight(context.Background())
	}
	fmt.Fprintln(os.Stderr, "preflight:", err)
	os.Exit(1)
}

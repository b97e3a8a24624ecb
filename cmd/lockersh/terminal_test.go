package main

import (
	"bufio"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/creack/pty"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/shtest"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testsig"
	"github.com/lockerd/lockerd/transport"
)

// linkLockersh returns a path that runs lockersh.
func linkLockersh(t *testing.T) string {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	lockersh := filepath.Join(t.TempDir(), "lockersh") // under this name, TestMain runs lockersh's main
	if err := os.Symlink(self, lockersh); err != nil {
		t.Fatal(err)
	}
	return lockersh
}

// On Ctrl-C, lockersh withdraws its request, and ends itself by SIGINT. A shell then sees the
// exit status 130, and also ends the loop or script that runs lockersh.
func TestCtrlCWithdrawsAWaitingRequest(t *testing.T) {
	dir := t.TempDir()
	lockersh := linkLockersh(t)
	ln, err := net.Listen("unix", filepath.Join(dir, "sock"))
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	received := make(chan string, 100)
	go func() {
		c, err := ln.Accept()
		if err != nil {
			return
		}
		defer c.Close()
		for s := bufio.NewScanner(c); s.Scan(); {
			switch s.Text() {
			case "LOCK":
				_, _ = io.WriteString(c, "proto 2 fake\nprint_waiting other\n")
			case "VERSION":
				_, _ = io.WriteString(c, "proto 2 fake\nversion 1.0 1\n\n")
			case "CANCEL":
				_, _ = io.WriteString(c, "owner \nlocked 0\nerror cancelled\n\n\n")
			}
			received <- s.Text()
		}
		close(received)
	}()

	cmd := exec.Command(lockersh, "--path", ln.Addr().String(), "--verbose", "--lock", "x", "touch", filepath.Join(dir, "ran"))
	f, err := pty.Start(cmd)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	timer := time.AfterFunc(shtest.TestTimeout, func() { _ = cmd.Process.Kill() })
	defer timer.Stop()
	line, err := bufio.NewReader(f).ReadString('\n')
	if err != nil || !strings.HasPrefix(line, "Waiting for lock from other at ") {
		t.Fatalf("got the line %q, error %v; want that lockersh waits for other", line, err)
	}
	if _, err := f.Write([]byte{3}); err != nil {
		t.Fatal(err)
	}
	_ = cmd.Wait()
	if s := cmd.ProcessState.Sys().(syscall.WaitStatus); !s.Signaled() || s.Signal() != syscall.SIGINT {
		t.Errorf("lockersh ended with %v, want a death by SIGINT", cmd.ProcessState)
	}
	cancelled := false
	for s := range received {
		cancelled = cancelled || s == "CANCEL"
	}
	if !cancelled {
		t.Error("lockersh sent no CANCEL")
	}
	if _, err := os.Stat(filepath.Join(dir, "ran")); err == nil {
		t.Error("the command ran without the lock")
	}
}

// Ctrl-Z stops the processes that a killed command has left running. lockersh must stop with
// them, or the shell would wait forever.
func TestCtrlZWorksAfterTheCommandWasKilled(t *testing.T) {
	testenv.Need(t, testenv.TTYDevice)
	testsig.Default()
	server := shtest.FakeServer(t, func(q transport.Request) []byte {
		switch q.Verb {
		case transport.VerbFeatures:
			return transport.AppendFeatures(nil)
		case transport.VerbLock:
			return shtest.Granted(q)
		case transport.VerbUnlock:
			return transport.Status{Locks: q.Locks}.Append(nil, 2)
		}
		return nil // there is no anchor, so lockersh waits for the processes
	})
	const command = `(while read line && [ "$line" != end ]; do echo "<$line>"; done </dev/tty) & kill -9 $$`
	shell := exec.Command("bash", "-c", `set -m; "$@"; echo first stop; fg; echo second stop; fg; echo "status $?"`,
		"bash", linkLockersh(t), "--path", server, "--lock", "x", "--", "sh", "-c", command)
	f, err := pty.Start(shell)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = shell.Process.Kill(); f.Close(); _ = shell.Wait() }()
	timer := time.AfterFunc(shtest.TestTimeout, func() { _ = shell.Process.Kill() })
	defer timer.Stop()
	screen, shown := bufio.NewReader(f), ""
	for _, step := range []struct{ keys, want string }{
		{"", "the command was killed"},
		{"\x1a", "first stop"},
		{"one\n", "<one>"},
		{"\x1a", "second stop"},
		{"end\n", "status 137"},
	} {
		if _, err := f.WriteString(step.keys); err != nil {
			t.Fatal(err)
		}
		for !strings.Contains(shown, step.want) {
			line, err := screen.ReadString('\n')
			if err != nil {
				t.Fatalf("after the keys %q, got the output\n%s\nand %v; want %q", step.keys, shown+line, err, step.want)
			}
			shown += line
		}
	}
}

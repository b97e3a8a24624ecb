package reexec

import (
	"errors"
	"fmt"
	"io"
	"os"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

const helperName = "test-helper"

func TestMain(m *testing.M) {
	AtLauncher()
	if os.Args[0] == helperName {
		// The helper describes itself, and lives until its input ends.
		out := os.NewFile(FirstFile, "report")
		session, _ := unix.Getsid(0)
		dir, _ := os.Getwd()
		fmt.Fprintln(out, os.Getppid(), session == os.Getpid(), dir, os.Args[1], os.Getenv("WORD"))
		_ = out.Close()
		_, _ = io.Copy(io.Discard, os.NewFile(FirstFile+1, "input"))
		os.Exit(0)
	}
	os.Exit(m.Run())
}

func pipe(t *testing.T) (r, w *os.File) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = r.Close(), w.Close() })
	_ = r.SetReadDeadline(time.Now().Add(time.Minute))
	return r, w
}

func TestHelperIsNoChildAndInheritsOnlyItsFiles(t *testing.T) {
	report, reportEnd := pipe(t)
	inputEnd, _ := pipe(t)
	other, otherEnd := pipe(t)
	inherited, err := unix.FcntlInt(otherEnd.Fd(), unix.F_DUPFD, 40)
	if err != nil {
		t.Fatal(err)
	}
	err = Detach(Helper{Argv: []string{helperName, "one"}, Env: []string{"WORD=two"}, Dir: "/", Files: []uintptr{reportEnd.Fd(), inputEnd.Fd()}})
	_, _, _ = reportEnd.Close(), otherEnd.Close(), unix.Close(inherited)
	if err != nil {
		t.Fatal(err)
	}
	var parent int
	var leads bool
	var dir, arg, word string
	_, err = fmt.Fscanln(report, &parent, &leads, &dir, &arg, &word)
	if err != nil || parent == os.Getpid() || !leads || dir != "/" || arg != "one" || word != "two" {
		t.Errorf("got parent %d (we are %d), own session %v, directory %q, %q and %q, %v", parent, os.Getpid(), leads, dir, arg, word, err)
	}
	_, err = io.ReadAll(other)
	if err != nil {
		t.Errorf("the helper keeps a pipe open that it was not given: %v", err)
	}
	_, err = syscall.Wait4(-1, nil, syscall.WNOHANG, nil)
	if err != syscall.ECHILD {
		t.Errorf("a child is left: %v", err)
	}
}

func TestFailedStartNamesItsCause(t *testing.T) {
	err := Detach(Helper{Argv: []string{helperName}, Dir: t.TempDir() + "/missing"})
	if !errors.Is(err, syscall.ENOENT) {
		t.Errorf("got %v, want %v", err, syscall.ENOENT)
	}
}

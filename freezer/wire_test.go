package freezer

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// The last message of the other end arrives, even if that end has closed its socket without
// reading all messages. For example, a guard may end at its deadline just when it is asked to
// thaw. If its last message were lost, the guard would seem to have been killed.
func TestFinalMessageOfAGuardIsReceived(t *testing.T) {
	ours, theirs := newPacketsPair(t)
	defer ours.close()
	if err := errors.Join(theirs.send(message{Op: opThawed}, -1), ours.send(message{Op: opThaw}, -1)); err != nil {
		t.Fatal(err)
	}
	theirs.close()
	if m, _, err := ours.receive(); err != nil || m.Op != opThawed {
		t.Errorf("got %+v, %v; want %s", m, err, opThawed)
	}
	if _, _, err := ours.receive(); !errors.Is(err, errClosed) {
		t.Errorf("got %v, want %v", err, errClosed)
	}
}

// newPacketsPair returns the two ends of a connection.
func newPacketsPair(t *testing.T) (ours, theirs *packets) {
	t.Helper()
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	return must(newPackets(pair[0])), must(newPackets(pair[1]))
}

// The guard can answer the largest order that it accepts. If an answer is too large all the
// same, the requester gets an error.
func TestAnswersToTheLargestOrderArrive(t *testing.T) {
	ours, theirs := newPacketsPair(t)
	defer ours.close()
	defer theirs.close()
	var o Order
	g := &guard{journal: &journal{}}
	size := func() int { return len(must(json.Marshal(message{Op: opFreeze, Order: &o}))) }
	for size() < maxOrder-5000 {
		dir := fmt.Sprintf("/%04d%s", len(o.Targets), strings.Repeat("x", 4000))
		o.Targets = append(o.Targets, Cgroup(dir))
		g.report.Cgroups = append(g.report.Cgroups, dir)
	}
	g.journal.rec.Targets = o.Targets
	for range maxNamed {
		g.report.addUnstoppable(Process{PID: 4000000, Parent: 4000000, Start: 1 << 60, State: "D", Name: strings.Repeat("\x01", 15), Why: strings.Repeat("x", 100)})
	}
	if err := ours.send(message{Op: opFreeze, Order: &o}, -1); err != nil {
		t.Fatal(err)
	}
	for _, want := range []message{{Op: opFrozen, Report: &g.report}, {Op: opState, State: g.state()}} {
		g.answer(theirs, want)
		if m, _, err := ours.receive(); err != nil || m.Op != want.Op {
			t.Errorf("got %.20q, %v; want %s", m.Op, err, want.Op)
		}
	}
	g.answer(theirs, message{Op: opFrozen, Error: strings.Repeat("x", maxMessage)})
	if m, _, err := ours.receive(); err != nil || m.Op != opFailed {
		t.Errorf("too large: got %.20q, %v; want %s", m.Op, err, opFailed)
	}
}

// If a freeze is interrupted, and something cannot be thawed, the error of Freeze says so.
func TestInterruptedFreezeReportsFailedThaw(t *testing.T) {
	testenv.Need(t, testenv.Pidfds)
	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		name, dir string
		last      error // the guard's last message, or nil if it is killed
		want      bool
	}{
		{"the guard cannot thaw", file + ".none", ErrNotThawed, true},
		{"the guard is killed, and its journal cannot be read", file, nil, true},
		{"the guard is killed, and left nothing frozen", file + ".none", nil, false},
		{"the guard thaws", file, ErrThawed, false},
	} {
		cmd := exec.Command("true") // its process stands for the guard's
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		pidfd := must(unix.PidfdOpen(cmd.Process.Pid, 0))
		_ = cmd.Wait()
		ours, theirs := newPacketsPair(t)
		g := newGuard(c.dir, "", ours, pidfd)
		ctx, cancel := context.WithCancel(t.Context())
		go func() {
			_, _, _ = theirs.receive() // the order
			cancel()
			_, _, _ = theirs.receive() // Freeze has closed the connection
			switch c.last {
			case nil:
			case ErrThawed:
				_ = theirs.send(errorMessage(opThawed, c.last), -1)
			default:
				_ = theirs.send(errorMessage(opFailed, c.last), -1)
			}
			theirs.close()
		}()
		_, err := g.Freeze(ctx, Order{Targets: []Target{FileSystem("/data")}})
		if !errors.Is(err, context.Canceled) || errors.Is(err, ErrNotThawed) != c.want {
			t.Errorf("%s: got %v; want %v, and %v: %t", c.name, err, context.Canceled, ErrNotThawed, c.want)
		}
	}
}

// After a wrong answer, Freeze closes the connection and the guard thaws. So Freeze must fail.
func TestFreezeFailsOnAWrongAnswer(t *testing.T) {
	for _, answer := range []message{{Op: opFrozen}, {Op: opPrepared, Report: &Report{}}} {
		ours, theirs := newPacketsPair(t)
		g := newGuard(t.TempDir(), "", ours, -1)
		go func() {
			_, _, _ = theirs.receive() // the order
			_ = theirs.send(answer, -1)
			_, _, _ = theirs.receive() // Freeze has closed the connection
			_ = theirs.send(errorMessage(opThawed, ErrThawed), -1)
			theirs.close()
		}()
		if _, err := g.Freeze(t.Context(), Order{Targets: []Target{FileSystem("/data")}}); !errors.Is(err, errMessage) {
			t.Errorf("answer %+v: got %v, want %v", answer, err, errMessage)
		}
	}
}

// unthawable is a holding whose thaw always fails with err.
type unthawable struct {
	holding
	err error
}

func (u unthawable) thaw() error { return u.err }

// If a guard cannot thaw, its last message says why the thaw failed, and also why the freeze had
// to end. The error must match only ErrNotThawed: ErrDeadline, for example, promises a thaw.
func TestFailedThawKeepsBothReasons(t *testing.T) {
	for _, c := range []struct {
		op   string
		why  error
		want string // the end of the message
	}{
		{opThawed, ErrDeadline, ErrDeadline.Error()},
		{opFailed, fmt.Errorf("/data: %w", ErrAlreadyFrozen), "/data: already frozen"},
		{opThawed, nil, unix.EIO.Error()},
		{opFailed, ErrThawed, unix.EIO.Error()},
	} {
		ours, theirs := newPacketsPair(t)
		g := &guard{requester: theirs, holdings: []holding{unthawable{err: unix.EIO}}}
		if code := g.end(c.op, c.why); code != 1 {
			t.Errorf("%v: got the exit status %d, want 1", c.why, code)
		}
		m, _, err := ours.receive()
		if err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(m.Error, unix.EIO.Error()) || !strings.HasSuffix(m.Error, c.want) {
			t.Errorf("%v: got %q, want it to contain %q and to end with %q", c.why, m.Error, unix.EIO, c.want)
		}
		if kind := errors.Unwrap(m.failure()); kind != ErrNotThawed {
			t.Errorf("%v: got an error of the kind %q, want %q", c.why, kind, ErrNotThawed)
		}
		ours.close()
		theirs.close()
	}
}

// The guard's answer to an invalid message says what is wrong with the message, whether the
// guard is idle, is still freezing, or has frozen everything.
func TestGuardSaysWhyAMessageIsInvalid(t *testing.T) {
	needIsolation(t)
	target := startCommand(t, exec.Command("sh", "-c", "echo ready; exec sleep 600"))
	g := mustStart(t)
	check := func(when string) {
		t.Helper()
		_, err := g.ask(t.Context(), message{Op: opPrepare})
		if err == nil || !strings.HasSuffix(err.Error(), "it has no order") {
			t.Errorf("%s, no order: got %v, want the parse error", when, err)
		}
		_, err = g.ask(t.Context(), message{Op: opPrepare, Order: &Order{}})
		if !errors.Is(err, ErrOrder) || !strings.HasSuffix(err.Error(), "it has no targets") {
			t.Errorf("%s, empty order: got %v, want the error of Validate", when, err)
		}
		for _, op := range []string{opTerminate, opConnect, opDeadline, opThawedByOthers} {
			_, err = g.ask(t.Context(), message{Op: op})
			if err == nil || !strings.HasPrefix(err.Error(), errMessage.Error()) {
				t.Fatalf("%s, the internal operation %q: got %v, want %v", when, op, err, errMessage)
			}
		}
	}
	check("before the freeze")

	unlock := must(lockDir(t.Context(), g.dir)) // the guard cannot complete its freeze until unlock
	defer unlock()
	if err := g.sock.send(message{Op: opFreeze, Order: &Order{Targets: []Target{Processes(target.pid())}}}, -1); err != nil {
		t.Fatal(err)
	}
	check("while freezing")
	unlock()
	select {
	case m := <-g.answers:
		if m.Op != opFrozen {
			t.Fatalf("got %+v, want %s", m, opFrozen)
		}
	case <-g.Done():
		t.Fatal(g.Err())
	}
	check("when frozen")
	mustThaw(t, g)
}

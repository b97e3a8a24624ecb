package clientport

import (
	"bufio"
	"io"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

func TestRunThatGivesUpHasFailedHoweverFarItsRequestHasCome(t *testing.T) {
	const run, timedOut = "proto 2\nuser U\nlogin ann\nreports 1\nlocks a\nblock 1\n", "exit none 75\nCANCEL\n"
	for name, c := range map[string]struct {
		request             string
		busy, stalls, fails bool
	}{
		"queued":                 {request: run + "wait 100\nLOCK\n" + timedOut, busy: true, fails: true},
		"granted":                {request: run + "wait 100\nLOCK\n" + timedOut, fails: true},
		"unanswered":             {request: run + "wait 100\nLOCK\n" + timedOut, stalls: true, fails: true},
		"by the server's timer":  {request: run + "wait 0.1\nLOCK\n", busy: true, fails: true},
		"ended before its limit": {request: run + "wait 0.9\nLOCK\nCANCEL\n", busy: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := nodetest.New(t)
			if c.busy {
				n.LockAs(t, "bob", "a")
			}
			if c.stalls {
				n.Stall = make(chan struct{})
			}
			_, addr := startTestServer(t, n, "tcp", nil)
			conn := nodetest.DialTest(t, addr)
			io.WriteString(conn, c.request)
			lines := bufio.NewScanner(conn)
			for lines.Scan() && !strings.HasPrefix(lines.Text(), "error ") {
			}
			results := n.Results("a")
			failed := len(results) == 1 && results[0].Failures == 1 && results[0].User == "ann"
			if failed != c.fails || len(results) > 1 {
				t.Errorf("after %q: got %d results, failed: %v; want failed: %v", lines.Text(), len(results), failed, c.fails)
			}
		})
	}
}

const callSettings = "proto 2\nuser U\nlogin ann\nreports 1\ncall 1\nlocks a\nblock 1\n"

func TestWithdrawalCarriesTheFailure(t *testing.T) {
	const id = "request 0123456789abcdef0123456789abcdef"
	for _, state := range []string{"queued", "granted", "unanswered", "queued once", "granted once", "unanswered once"} {
		title, lock := state, callSettings+id+" 1\nLOCK\n"
		state, once := strings.CutSuffix(state, " once")
		if once {
			lock = callSettings + "once 3600\n" + id + " 1\nLOCK\n"
		}
		for name, c := range map[string]struct {
			end, reason string
			lasts       bool
		}{
			"failed":  {"exit 143\nreason a signal\nCANCEL\n", "a signal", true},
			"away":    {"away 1\nreason no room\nCANCEL\n", "no room", false},
			"hung up": {"", "the waiting call was killed or cut off", false},
		} {
			if c.end == "" && state == "granted" {
				continue // a hold outlasts its connection
			}
			t.Run(title+", "+name, func(t *testing.T) {
				t.Parallel()
				n := nodetest.New(t)
				switch state {
				case "queued":
					n.LockAs(t, "bob", "a")
				case "unanswered":
					n.Stall = make(chan struct{})
				}
				reasons := func() (list []string) {
					for _, r := range n.Results("a") {
						if r.Failure != nil {
							list = append(list, r.Failure.Reason)
						}
					}
					return list
				}
				_, addr := startTestServer(t, n, "tcp", nil)
				ask := func(text string) {
					conn := nodetest.DialTest(t, addr)
					io.WriteString(conn, text)
					conn.(interface{ CloseWrite() error }).CloseWrite()
					io.Copy(io.Discard, conn)
				}
				ask(lock + c.end)
				testwait.Until(t, "the failure is open", func() bool { return len(reasons()) > 0 })
				if got := reasons(); len(got) != 1 || got[0] != c.reason {
					t.Errorf("got the failures %q, want %q", got, c.reason)
				}
				ask("proto 2\nuser U\nlocks a\n" + id + "\nexit none\nUNLOCK\n")
				if got := reasons(); (len(got) > 0) != c.lasts {
					t.Errorf("after the release of the request: got the failures %q", got)
				}
			})
		}
	}
}

func TestOnlyTheRunOfAnotherCallExcusesAFailure(t *testing.T) {
	const own, other = "request 0123456789abcdef0123456789abcdef 1\n", "request fedcba9876543210fedcba9876543210 1\n"
	const fail = "exit none 75\nFAIL\n"
	for name, c := range map[string]struct {
		report string
		failed bool
	}{
		"the holder":      {own + fail, true},
		"its note":        {other + "away 1\nexit none\nFAIL\n", true},
		"another request": {other + fail, false},
		"another owner":   {"user V\n" + other + fail, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := nodetest.New(t)
			_, addr := startTestServer(t, n, "tcp", nil)
			for _, text := range []string{own + "LOCK\n", c.report} {
				conn := nodetest.DialTest(t, addr)
				io.WriteString(conn, callSettings+"once 3600\n"+text)
				conn.(interface{ CloseWrite() error }).CloseWrite()
				io.Copy(io.Discard, conn)
			}
			failed := false
			for _, r := range n.Results("a") {
				failed = failed || r.Failure != nil
			}
			if failed != c.failed || n.Holder("a") != "U" {
				t.Errorf("got a failure: %v, want %v; the holder is %q", failed, c.failed, n.Holder("a"))
			}
		})
	}
}

package systest

import (
	"bufio"
	"context"
	"io"
	"net"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testwait"
)

// lastWordProxy passes on no report after the first withdrawal, as if the client had died at that moment. It also
// swallows the verb lost. interfered reports whether the client has sent that verb, or a withdrawal if lost is empty.
func lastWordProxy(t *testing.T, target, lost string) (addr string, interfered func() bool) {
	var withdrawn, swallowed atomic.Bool
	interfered = withdrawn.Load
	if lost != "" {
		interfered = swallowed.Load
	}
	addr = startProxy(t, target, func(front, back net.Conn, all *sync.WaitGroup) {
		hangUp := func() { _, _ = front.Close(), back.Close() }
		defer context.AfterFunc(t.Context(), hangUp)()
		all.Go(func() {
			defer hangUp()
			_, _ = io.Copy(front, back)
		})
		for lines := bufio.NewScanner(front); lines.Scan(); {
			switch line := lines.Text(); {
			case line == lost && lost != "":
				swallowed.Store(true)
				continue
			case line == "FAIL" && withdrawn.Load():
				return
			case line == "CANCEL", line == "UNLOCK":
				withdrawn.Store(true)
			}
			_, _ = io.WriteString(back, lines.Text()+"\n") // after an error, the other direction ends
		}
	})
	return addr, interfered
}

func TestCallThatDiesAfterItsWithdrawalHasFailed(t *testing.T) {
	d, n := newLedgerDesk(t)
	const (
		call    = "lockersh --lock $L --job export "
		busy    = "lockersh --lock $L --for $$; "
		waits   = " & until lockctl locks $L | grep -q waits; do sleep 0.05; done; "
		granted = " & until lockctl locks $L | grep -q waits || ! kill -0 $!; do sleep 0.05; done; lockersh --lock $L --for $$ --release"
		badFile = "--fence-fd 9 9>/dev/full "
		results = "lockctl jobs --check $L; lockctl jobs --json $L"
		away    = "has left the queue without a run"
	)
	python := "PYTHONPATH=" + must1(filepath.Abs("../client/python"))(t) + " python3 -B -c 'import lockerd, sys\nwith lockerd.Lock(sys.argv[1], 1): pass' $L"
	for lock, c := range map[string]struct{ before, call, lost, failure string }{
		"signal":       {busy, call + "true" + waits + "kill $!", "", "exit 143"},
		"exec-signal":  {busy, call + "--exec true" + waits + "kill $!", "", "exit 143"},
		"stdio-signal": {busy + "mkfifo $L.in; ", call + "--stdio <>$L.in" + waits + "kill $!", "", away},
		"shepherd":     {busy, call + "true" + waits + "kill -9 $(cat /proc/$!/task/*/children)", "", away + "|killed or cut off"},
		"unused":       {"", call + badFile + "true", "", away},
		"exec-unused":  {"", call + badFile + "--exec true", "", away},
		"once-unused":  {"", call + badFile + "--once 1h true", "", away},
		"late-grant":   {busy, call + "--lease 60 --timeout 10 true" + granted, "RENEW", "exit 75|gave up"},
		"python":       {busy, python, "CANCEL", "exit 75"},
	} {
		t.Run(lock, func(t *testing.T) {
			if lock == "python" {
				needInterpreters(t, "python3")
			}
			d := *d
			d.t = t
			proxy, interfered := lastWordProxy(t, n.Client(), c.lost)
			d.expect(0, "", "L="+lock+"; "+c.before+"set +e; IPCLOCKER_HOST="+proxy+" "+c.call+"; wait")
			d.eventually("(?s)FAILED.*("+c.failure+")", "L="+lock+"; set +e; "+results)
			testwait.Until(t, "the call has withdrawn through the proxy", interfered)
		})
	}

	// A report takes the note back, and a call that gives nothing back writes none.
	d.expect(0, "", "L=reported; "+call+badFile+"true || :")
	d.eventually(`"open_failures": 1,`, "lockctl jobs --json reported >out; grep -q '"+away+"' out || cat out")
	d.expect(0, "^0\n$", "L=held; "+call+"--for $$; "+call+badFile+"--for $$ 2>/dev/null || lockctl jobs --json $L | grep -c '"+away+"' || :")
}

func TestPythonJobThatDiesOutOfItsWaitHasFailed(t *testing.T) {
	needInterpreters(t, "python3")
	d, _ := newLedgerDesk(t)
	d.env = append(d.env, "PYTHONPATH="+must1(filepath.Abs("../client/python"))(t))
	d.expect(0, "", `cat >waits.py <<'END'
import asyncio, lockerd, signal, sys
name = sys.argv[1]
def end(*_):
    raise {"exit": SystemExit(3), "clean": SystemExit(), "ctrl-c": KeyboardInterrupt()}.get(name, OSError())
async def wait():
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, asyncio.current_task().cancel)
    async with lockerd.Lock(name, job="export"): pass
signal.signal(signal.SIGTERM, end)
try:
    if name == "cancel": asyncio.run(wait())
    with lockerd.Lock(name, job="export"): pass
except OSError:
    if name != "caught": raise
END`)
	const call = "lockersh --lock $L --for $$; python3 -B waits.py $L 2>/dev/null & " +
		"until lockctl locks $L | grep -q waits; do sleep 0.05; done; sleep 0.2; kill $!; wait $! || :; "
	for _, name := range []string{"exit", "raise", "cancel"} {
		d.expect(0, "", "L="+name+"; "+call)
		d.eventually("has died during the wait", "lockctl jobs --json "+name)
	}
	for _, name := range []string{"clean", "ctrl-c", "caught"} {
		d.expect(0, "^$", "L="+name+"; "+call+"lockctl jobs --json $L >$L; grep 'has died' $L || :")
	}
}

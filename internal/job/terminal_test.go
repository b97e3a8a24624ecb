package job

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/creack/pty"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// screen is a terminal with a program in it. The test types, and reads the output.
type screen struct {
	t    *testing.T
	pty  *os.File
	cmd  *exec.Cmd
	mu   sync.Mutex
	text bytes.Buffer
	more chan struct{} // there is new output
	seen int           // length of the output that expect() and press() have already searched
}

func newScreen(t *testing.T, cmd *exec.Cmd) *screen {
	t.Helper()
	f, err := pty.Start(cmd)
	if err != nil {
		t.Fatal(err)
	}
	s := &screen{t: t, pty: f, cmd: cmd, more: make(chan struct{}, 1)}
	go func() {
		buf := make([]byte, 4096)
		for {
			n, err := f.Read(buf)
			s.mu.Lock()
			s.text.Write(buf[:n])
			s.mu.Unlock()
			select {
			case s.more <- struct{}{}:
			default:
			}
			if err != nil {
				return
			}
		}
	}()
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		f.Close()
		_ = cmd.Wait()
	})
	return s
}

// send types a text.
func (s *screen) send(text string) {
	s.t.Helper()
	if _, err := s.pty.WriteString(text); err != nil {
		s.t.Fatal(err)
	}
}

// press sends a key again and again until text appears. Right after fg, the shell still has the
// terminal, and a key has no effect.
func (s *screen) press(key, text string) {
	s.t.Helper()
	deadline := time.Now().Add(testTimeout)
	for {
		s.send(key)
		next := time.Now().Add(300 * time.Millisecond)
		for time.Now().Before(next) {
			if i := strings.Index(s.all()[s.seen:], text); i >= 0 {
				s.seen += i + len(text)
				return
			}
			time.Sleep(time.Millisecond)
		}
		if time.Now().After(deadline) {
			s.t.Fatalf("got the output\n%s\nwant %q in it", s.all()[s.seen:], text)
		}
	}
}

// all returns all output so far.
func (s *screen) all() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.text.String()
}

// expect waits until text appears after the text that was found last.
func (s *screen) expect(text string) {
	s.t.Helper()
	deadline := time.After(testTimeout)
	for {
		all := s.all()
		if i := strings.Index(all[s.seen:], text); i >= 0 {
			s.seen += i + len(text)
			return
		}
		select {
		case <-s.more:
		case <-deadline:
			s.t.Fatalf("got the output\n%s\nwant %q in it", all[s.seen:], text)
		}
	}
}

// startShell starts an interactive shell with job control. In it, "$W COMMAND" runs a command
// under the wrapper.
func startShell(t *testing.T) *screen {
	t.Helper()
	bash, err := exec.LookPath("bash")
	if err != nil {
		t.Fatal("these tests need bash: they use its job control")
	}
	cmd := exec.Command(bash, "--norc", "--noprofile", "-i")
	cmd.Env = append(os.Environ(), "PS1=$ ", "TERM=dumb", "HISTFILE=", "W="+os.Args[0]+" wrap 1s")
	s := newScreen(t, cmd)
	s.expect("$ ")
	return s
}

// showState is the start of a script. It prints "front" if the command's process group has the
// terminal, and "own" if the command leads a group of its own.
const showState = `'set -- $(cat /proc/$$/stat); [ $5 = $8 ] && echo front || echo back; [ $5 = $1 ] && echo own || echo shared; echo begun; '`

func TestCommandHasTheTerminal(t *testing.T) {
	testenv.Need(t, testenv.TTYDevice)
	s := startShell(t)
	s.send("$W sh -c " + showState + "'read line; echo \"<$line>\"; exit 6'\n")
	s.expect("front\r\nshared\r\nbegun")
	s.send("typed\n")
	s.expect("<typed>")
	s.send("echo status $?\n")
	s.expect("status 6")
}

func TestCtrlCReachesTheCommand(t *testing.T) {
	s := startShell(t)
	s.send("$W sh -c " + showState + "'exec sleep 1000'\n")
	s.expect("begun\r\n")
	s.send("\x03")
	s.expect("$ ")
	s.send("echo status $?\n")
	s.expect("status 130")
}

func TestCtrlCRunsTheCommandsTrapOnce(t *testing.T) {
	testenv.Need(t, testenv.SignalMasks)
	s := startShell(t)
	s.send(`$W sh -c 'trap "echo caug""ht" INT; echo be""gun; while :; do read x && exit 3; done'` + "\n")
	s.expect("begun\r\n")
	s.send("\x03")
	s.expect("caught\r\n")
	s.send("end\n")
	s.expect("$ ")
	if n := strings.Count(s.all(), "caught\r\n"); n != 1 {
		t.Errorf("the command got SIGINT %d times after one Ctrl-C, want once", n)
	}
}

func TestCtrlZStopsBothAndFgContinues(t *testing.T) {
	s := startShell(t)
	s.send("$W sh -c " + showState + "'read line; echo \"<$line>\"; exit 5'\n")
	s.expect("begun\r\n")
	for range 2 {
		s.press("\x1a", "Stopped")
		s.expect("$ ")
		s.send("fg\n")
		s.expect("$W sh")
	}
	s.send("again\n")
	s.expect("<again>")
	s.send("echo status $?\n")
	s.expect("status 5")
}

func TestCtrlZWorksAfterTheCommandHasLeftOthersBehind(t *testing.T) {
	testenv.Need(t, testenv.TTYDevice)
	s := startShell(t)
	// kill -0 fails once the wrapper has reaped the command.
	s.send("WRAP_WAIT_ALL=1 $W sh -c " + `'(while kill -0 $$ 2>/dev/null; do sleep 0.01; done; echo be""gun; read line </dev/tty; echo "<$line>") & exit 5'` + "\n")
	s.expect("begun\r\n")
	for range 2 {
		s.press("\x1a", "Stopped")
		s.expect("$ ")
		s.send("fg\n")
		s.expect("$W sh")
	}
	s.send("again\n")
	s.expect("<again>")
	s.send("echo status $?\n")
	s.expect("status 5")
}

func TestStopOfOneProcessLeftBehindDoesNotStopTheWrapper(t *testing.T) {
	s := startShell(t)
	// Two processes outlive the command. The second one stops the first, ends it later, and exits.
	s.send("WRAP_WAIT_ALL=1 $W sh -c " + `'sleep 1000 & p=$!; (while kill -0 $$ 2>/dev/null; do sleep 0.01; done; kill -STOP $p; ` +
		`until grep -q "^State:.T" /proc/$p/status; do sleep 0.01; done; sleep 0.2; kill -9 $p) & exit 5'; echo "status <$?>"` + "\n")
	s.expect("status <5>")
}

func TestBgContinuesWithoutTheTerminal(t *testing.T) {
	s := startShell(t)
	s.send("$W sh -c " + `'echo be""gun; exec sleep 1000'` + "\n")
	s.expect("begun\r\n")
	s.send("\x1a")
	s.expect("Stopped")
	s.send("bg\n")
	s.expect("&\r\n")
	s.send("kill -USR1 $!; wait $!; echo status $?\n")
	s.expect("status 138")
}

func TestTerminalStopsABackgroundCommandThatReads(t *testing.T) {
	testenv.Need(t, testenv.TTYDevice)
	s := startShell(t)
	s.send("$W sh -c " + `'echo be""gun; read line; echo "<$line>"; exit 4' &` + "\n")
	s.expect("begun\r\n")
	s.send("\n\n")
	s.send("while ! jobs | grep -q Stop; do sleep 0.05; done; echo sto''od\n")
	s.expect("stood")
	s.send("fg\n")
	s.expect("$W sh")
	s.send("late\n")
	s.expect("<late>")
	s.send("echo status $?\n")
	s.expect("status 4")
}

func TestPipelineKeepsTheTerminal(t *testing.T) {
	testenv.Need(t, testenv.TTYDevice)
	s := startShell(t)
	// The last command of the pipeline reads from the terminal. If the wrapper gave the
	// terminal to another group, the kernel would stop that command.
	s.send("$W sh -c " + showState + ` | sh -c 'cat; read l </dev/tty; echo "<$l>"'` + "\n")
	s.expect("front\r\nshared\r\nbegun")
	s.send("pager\n")
	s.expect("<pager>")
}

func TestCtrlZStopsAPipeline(t *testing.T) {
	testenv.Need(t, testenv.TTYDevice)
	s := startShell(t)
	s.send(`$W sh -c 'echo be""gun; read line </dev/tty; echo "<$line>"; exit 5' | cat; echo status ${PIPESTATUS[0]}` + "\n")
	s.expect("begun\r\n")
	for range 2 {
		s.press("\x1a", "Stopped")
		s.expect("$ ")
		s.send("fg\n")
		s.expect("$W sh")
	}
	s.send("again\n")
	s.expect("<again>")
}

func TestCtrlCEndsTheScriptToo(t *testing.T) {
	s := startShell(t)
	s.send(`bash -c '$W sh -c "echo be""gun; exec sleep 1000"; echo script went on'` + "\n")
	s.expect("begun\r\n")
	s.send("\x03")
	s.expect("$ ")
	s.send("echo status $?\n")
	s.expect("status 130")
	if strings.Contains(s.all(), "\nscript went on") {
		t.Error("the script ran on after Ctrl-C")
	}
}

func TestPasswordPromptWithRedirectedInput(t *testing.T) {
	testenv.Need(t, testenv.TTYDevice)
	s := startShell(t)
	s.send(`$W sh -c 'read l </dev/tty; echo "<$l>"' </dev/null` + "\n")
	s.send("secret\n")
	s.expect("<secret>")
}

func TestShellGetsTheTerminalBack(t *testing.T) {
	s := startShell(t)
	// A shell without job control does not take the terminal back itself.
	s.send("exec sh\n")
	s.send("$W true; $W true; echo do''ne\n")
	s.expect("done")
	s.send("read x; echo \"<$x>\"\n")
	s.send("mine\n")
	s.expect("<mine>")
}

func TestCtrlZIsIgnoredWithoutAShell(t *testing.T) {
	testenv.Need(t, testenv.TTYDevice)
	// The wrapper leads the session, as with ssh -t or script(1). If it stopped, no shell could
	// continue it.
	cmd := wrapper("1s", "sh", "-c", `echo begun; read line; echo "<$line>"; exit 2`)
	s := newScreen(t, cmd)
	s.expect("begun\r\n")
	s.send("\x1a")
	s.send("on\n")
	s.expect("<on>")
	if got := exitStatus(t, cmd.Wait()); got != 2 {
		t.Errorf("got exit status %d, want 2", got)
	}
}

func TestWindowSizeReachesTheCommand(t *testing.T) {
	testenv.Need(t, testenv.TTYDevice)
	cmd := wrapper("1s", "sh", "-c", `trap 'stty size; exit 0' WINCH; echo begun; while :; do sleep 0.02; done`)
	s := newScreen(t, cmd)
	s.expect("begun\r\n")
	if err := pty.Setsize(s.pty, &pty.Winsize{Rows: 33, Cols: 77}); err != nil {
		t.Fatal(err)
	}
	s.expect("33 77")
	if err := cmd.Wait(); err != nil {
		t.Error(err)
	}
}

func ExampleShell() {
	fmt.Printf("%q\n", Shell([]string{"make", "clean", "&&", "make"}))
	// Output: ["/bin/sh" "-c" "make clean && make"]
}

// An interactive shell makes a process group of its own, which fg does not know.
func TestSuspendedShellGetsTheTerminalBack(t *testing.T) {
	s := startShell(t)
	s.send(`$W env PS1=in''ner: bash --norc -i` + "\n")
	s.expect("inner:")
	s.send("suspend\n")
	s.expect("Stopped")
	s.send("fg\n")
	s.expect("inner:")
	s.send("exit 4\n")
	s.expect("$ ")
	s.send("echo status $?\n")
	s.expect("status 4")
}

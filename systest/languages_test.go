package systest

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	osuser "os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

// With requireInterpretersEnv, a test fails if a program is missing. Otherwise the test leaves
// out the clients that need the program.
const requireInterpretersEnv = "LOCKERD_REQUIRE_INTERPRETERS"

// scriptTime limits the time until a script answers. The clients give up after 30 s.
const scriptTime = time.Minute

// language is one way to run the client for Python or for the shell.
type language struct {
	name        string
	interpreter string
	socketTool  string // the only program for sockets in PATH; empty for Python
}

var allLanguages = []language{
	{"python", "python3", ""},
	{"bash", "bash", "bash"},
	{"dash-bash", "dash", "bash"},
	{"dash-socat", "dash", "socat"},
	{"dash-nc", "dash", "nc.openbsd"},
}

// pythonPath finds the real interpreter, because python3 may be a slow wrapper that needs PATH.
var pythonPath = sync.OnceValues(func() (string, error) {
	out, err := exec.Command("python3", "-c", "import sys; print(sys.executable)").Output()
	return strings.TrimSpace(string(out)), err
})

// scriptRunner starts scripts in one language.
type scriptRunner struct {
	language
	program string
	env     []string
}

// scriptRunners returns a runner for each language whose programs are installed.
func scriptRunners(t *testing.T) (all []*scriptRunner) {
	t.Helper()
	for _, l := range allLanguages {
		r, err := newScriptRunner(t, l)
		switch {
		case err == nil:
			all = append(all, r)
		case os.Getenv(requireInterpretersEnv) != "":
			t.Fatalf("%s: %v", l.name, err)
		default:
			t.Logf("%s is not tested: %v", l.name, err)
		}
	}
	if len(all) == 0 {
		t.Skip("no interpreter is installed")
	}
	return all
}

// newScriptRunner makes a PATH with only the programs that the client may use.
func newScriptRunner(t *testing.T, l language) (*scriptRunner, error) {
	clients, err := filepath.Abs("../client")
	must(t, err)
	bin := t.TempDir()
	r := &scriptRunner{language: l, env: []string{
		"PATH=" + bin, "TMPDIR=" + scriptTempDir(t), "USER=tester", "CLIENT=" + clients + "/shell/lockerd.sh", testenv.NoConfig,
		"PYTHONPATH=" + clients + "/python", "PYTHONPYCACHEPREFIX=" + filepath.Join(filepath.Dir(lockerd), "pycache"),
	}}
	if l.name == "python" {
		r.program, err = pythonPath()
		return r, err
	}
	for _, tool := range []string{"awk", "cat", "mkfifo", "mktemp", "rm", "sleep", "stat", "tr", l.socketTool} {
		if tool == "" {
			continue
		}
		path, err := exec.LookPath(tool)
		if err != nil {
			return nil, err
		}
		must(t, os.Symlink(path, filepath.Join(bin, strings.TrimSuffix(tool, ".openbsd"))))
	}
	r.program, err = exec.LookPath(l.interpreter)
	return r, err
}

// scriptTempDir is like t.TempDir, but it allows for killed processes that are still writing.
func scriptTempDir(t *testing.T) string {
	dir, err := os.MkdirTemp("", "systest-scripts-")
	must(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

// inEachLanguage runs a parallel subtest for each language. Each has a lock name of its own.
func inEachLanguage(t *testing.T, test func(t *testing.T, r *scriptRunner, lock string)) {
	for _, r := range scriptRunners(t) {
		t.Run(r.name, func(t *testing.T) {
			t.Parallel()
			test(t, r, strings.ReplaceAll(t.Name(), "/", "."))
		})
	}
}

// script is a running driver from testdata/languages. It reads the commands "lock [SECONDS]",
// "held", "unlock" and "await-loss", and answers each with one line. "await-loss" waits until the
// client reports a lost lock. The shell's driver also reads "unlock-in-subshell".
type script struct {
	t        *testing.T
	name     string
	driver   *shellRun // its output has only the messages
	stdin    io.Writer
	readLine func() (string, error)
}

// start runs a driver for one lock on the host of a node. The driver asks that node, unless env
// says otherwise.
func (r *scriptRunner) start(t *testing.T, at *farm.Node, lock string, env ...string) *script {
	t.Helper()
	driver := "testdata/languages/driver.sh"
	if r.name == "python" {
		driver = "testdata/languages/driver.py"
	}
	sh := shell{t: t, host: at, attr: syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}}
	sh.env = slices.Concat(r.env, []string{"NAME=" + lock, "IPCLOCKER_HOST=" + at.Host, fmt.Sprint("IPCLOCKER_PORT=", at.Port)}, env)
	s := &script{t: t, name: r.name, driver: sh.program(r.program, driver)}
	s.stdin = must1(s.driver.StdinPipe())(t)
	s.readLine = s.driver.startReading(scriptTime)
	return s
}

func (s *script) send(command string) {
	s.t.Helper()
	_, err := fmt.Fprintln(s.stdin, command)
	must(s.t, err)
}

// expect reads the next line, which must begin with want. It returns the rest of the line.
func (s *script) expect(want string) string {
	s.t.Helper()
	line, err := s.readLine()
	rest, ok := strings.CutPrefix(line, want)
	if err != nil || !ok {
		s.t.Fatalf("%s printed %q, %v; want %q. Its messages:\n%s", s.name, line, err, want, s.driver.output())
	}
	return strings.TrimSpace(rest)
}

func (s *script) do(command, want string) {
	s.t.Helper()
	s.send(command)
	s.expect(want)
}

// granted waits for a grant, and returns its fence, which must be larger than the given one.
func (s *script) granted(after uint64) uint64 {
	s.t.Helper()
	fence, err := strconv.ParseUint(s.expect("locked "), 10, 64)
	if err != nil || fence <= after {
		s.t.Fatalf("%s got the fence %d, %v; want more than %d", s.name, fence, err, after)
	}
	return fence
}

func (s *script) lock(after uint64) uint64 {
	s.t.Helper()
	s.send("lock")
	return s.granted(after)
}

// refuses checks that the lock fails with the status, and with one line that contains text.
func (s *script) refuses(status, text string) {
	s.t.Helper()
	s.do("lock 0", "failed "+status)
	if got := s.driver.output(); strings.Count(got, "\n") != 1 || !strings.Contains(got, text) {
		s.t.Errorf("%s printed %q, want one line with %q", s.name, got, text)
	}
}

// The lock goes from lockersh through all languages and back, and changes the host each time.
func TestScriptsAndLockershExcludeEachOtherAcrossHosts(t *testing.T) {
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	f := start(t, farm.Options{Hosts: true, Servers: 2})
	n := f.Nodes[0]
	first := startLockersh(t, f.Nodes[1], "one", "cat")
	first.awaitLock(t, n, "one")
	var scripts []*script
	for i, r := range scriptRunners(t) {
		s := r.start(t, f.Nodes[i%2], "one")
		s.do("lock 0", "failed 75")
		s.send("lock")
		awaitWaiters(t, n, "one", i+1)
		scripts = append(scripts, s)
	}
	last := startLockersh(t, f.Nodes[len(scripts)%2], "one", "true")
	awaitWaiters(t, n, "one", len(scripts)+1)
	first.finish(t)
	var fence uint64
	for i, s := range scripts {
		fence = s.granted(fence)
		heldBy(t, n.Client(), "one", fmt.Sprintf("%s_%d_tester", f.Nodes[i%2].Hostname(), s.driver.Process.Pid))
		awaitWaiters(t, n, "one", len(scripts)-i)
		s.do("unlock", "unlocked")
	}
	last.finish(t)
}

func TestScriptsOnOneNode(t *testing.T) {
	t.Parallel()
	n := start(t, farm.Options{}).Nodes[0]

	t.Run("TryAndTimeoutLeaveNoRequest", func(t *testing.T) {
		inEachLanguage(t, func(t *testing.T, r *scriptRunner, lock string) {
			holder, other := r.start(t, n, lock), r.start(t, n, lock)
			holder.send("lock 0")
			fence := holder.granted(0)
			if r.name != "python" {
				holder.do("unlock-in-subshell", "done")
			}
			other.refuses("75", "is held by")
			r.start(t, n, lock, "IPCLOCKER_HOST="+n.Host+":1").do("lock 3", "failed 69") // nothing listens there
			// On a busy machine, the timeout of 1 s can pass before the server answers. The status
			// is then 69, so try again.
			testwait.Within(t, scriptTime, "a timeout in the queue", func() error {
				began := time.Now()
				other.send("lock 1")
				status := other.expect("failed ")
				if took := time.Since(began); took < time.Second {
					t.Errorf("a timeout of 1 s ended after %v", took)
				}
				if status != "75" {
					return fmt.Errorf("the status is %s, want 75", status)
				}
				return nil
			})
			other.do("held", "no")
			awaitWaiters(t, n, lock, 0)
			holder.do("unlock", "unlocked")
			holder.do("held", "no")
			other.send("lock 0")
			other.granted(fence)
		})
	})

	t.Run("BreakGivesNoticeOfLoss", func(t *testing.T) {
		inEachLanguage(t, func(t *testing.T, r *scriptRunner, lock string) {
			s := r.start(t, n, lock)
			fence := s.lock(0)
			s.do("held", "yes")
			breaking := startBreak(t, n, lock)
			s.do("await-loss", "lost")
			s.do("held", "no")
			r.start(t, n, lock).refuses("75", "is held by")
			s.do("unlock", "failed 76")
			breaking.expect(0, "")
			if got := s.driver.output(); !strings.Contains(got, "broken") {
				t.Errorf("the message is %q, want the cause in it", got)
			}
			s.lock(fence)
			s.do("held", "yes")
		})
	})

	t.Run("KillFreesTheLock", func(t *testing.T) {
		inEachLanguage(t, func(t *testing.T, r *scriptRunner, lock string) {
			holder, waiter := r.start(t, n, lock), r.start(t, n, lock)
			fence := holder.lock(0)
			waiter.send("lock")
			awaitWaiters(t, n, lock, 1)
			// Kill the group, so that no background process can release the lock.
			must(t, syscall.Kill(-holder.driver.Process.Pid, syscall.SIGKILL))
			waiter.granted(fence)
		})
	})

	t.Run("NamesAreNotInterpreted", func(t *testing.T) {
		inEachLanguage(t, func(t *testing.T, r *scriptRunner, _ string) {
			lock := "-$(exit);`exit`'\"\\n%s*é" + r.name
			s := r.start(t, n, lock)
			s.lock(0)
			if owner, err := tryLock(n.Client(), "stranger", lock); err != nil || !strings.HasSuffix(owner, "_tester") {
				t.Errorf("the lock is held by %q, %v; want the script", owner, err)
			}
			s.do("unlock", "unlocked")
		})
	})

	t.Run("BadInputIsRefusedWithOneLine", func(t *testing.T) {
		inEachLanguage(t, func(t *testing.T, r *scriptRunner, lock string) {
			if r.interpreter == "dash" && r.socketTool != "bash" {
				return // dash-bash is enough: the client checks its input before it chooses a socket tool
			}
			for _, name := range []string{"", "a b", "a\nLOCK", "a\x1b\x7f", strings.Repeat("é", 513)} {
				r.start(t, n, name).refuses("64", "lock name")
			}
			r.start(t, n, lock, "IPCLOCKER_KEY_FILE=client.key").refuses("64", "no TLS")
			r.start(t, n, lock, "IPCLOCKER_TLS_CA=ca.pem").refuses("64", "no TLS")
			r.start(t, n, lock, "IPCLOCKER_HOST="+n.Host+";exit").refuses("64", "IPCLOCKER_HOST")
		})
	})

	t.Run("ConfigurationNamesTheCluster", func(t *testing.T) {
		inEachLanguage(t, func(t *testing.T, r *scriptRunner, lock string) {
			if r.interpreter == "dash" && r.socketTool != "bash" {
				return
			}
			with := func(text string, env ...string) *script {
				path := filepath.Join(t.TempDir(), "client.toml")
				text = strings.NewReplacer("NODE", n.Client(), "NOBODY", n.Host+":1").Replace(text)
				must(t, os.WriteFile(path, []byte(text), 0o600))
				return r.start(t, n, lock, append([]string{"IPCLOCKER_HOST=", "LOCKERD_CLIENT_CONFIG=" + path}, env...)...)
			}
			home := t.TempDir()
			must(t, os.MkdirAll(home+"/.config/lockerd", 0o700))
			must(t, os.WriteFile(home+"/.config/lockerd/client.toml", []byte("servers = '"+n.Client()+"'"), 0o600))
			for _, s := range []*script{
				with("", "LOCKERD_CLIENT_CONFIG=", "HOME="+home),
				with(`servers = "NODE"`),
				with("\ufeff# ours\r\n\"servers\"=[ # ]\r\n\t'NOBODY',\r\n\"NODE\",\r\n]\r\nhttp = 'NOBODY'\r\n[lockersh]\r\nquiet = true\r\n"),
				with(`servers = "NOBODY"`, "IPCLOCKER_HOST="+n.Client()),
			} {
				s.lock(0)
				s.do("unlock", "unlocked")
			}
			for text, want := range map[string]string{
				"\nserver = 'NODE'":                  "client.toml, line 2: unknown key",
				"servers = NODE":                     "client.toml, line 1",
				"servers = []":                       "names no host",
				"servers = 'NODE'\nservers = 'NODE'": "twice",
				"[lockersh]\nservers = 'NODE'":       "move it above",
				"servers = 'NODE'\nkey-file = 'a'":   "no TLS",
			} {
				with(text).refuses("64", want)
			}
			r.start(t, n, lock, "LOCKERD_CLIENT_CONFIG="+t.TempDir()+"/missing").refuses("64", "cannot read")
		})
	})

	t.Run("OwnerHasTheUsersName", func(t *testing.T) {
		me, err := osuser.LookupId(strconv.Itoa(os.Geteuid()))
		if err != nil {
			t.Skip(err)
		}
		inEachLanguage(t, func(t *testing.T, r *scriptRunner, lock string) {
			for variable, want := range map[string]string{"USER=ann lee": "_ann_lee", "USER=": "_" + me.Username} {
				s := r.start(t, n, lock, variable)
				s.lock(0)
				if owner, err := tryLock(n.Client(), "stranger", lock); !strings.HasSuffix(owner, want) {
					t.Errorf("with %s, the owner is %q, %v; want it to end with %s", variable, owner, err, want)
				}
				s.do("unlock", "unlocked")
			}
		})
	})

	t.Run("ShellNamesMissingTools", func(t *testing.T) {
		r, err := newScriptRunner(t, language{"bare", "sh", ""})
		must(t, err)
		r.start(t, n, "bare").refuses("71", "install bash, socat or nc")
	})

	// The shell client repeats its request every 15 s. Here it does so every second.
	t.Run("RepeatedRequestsKeepHoldAndPlace", func(t *testing.T) {
		inEachLanguage(t, func(t *testing.T, r *scriptRunner, lock string) {
			if r.name == "python" {
				return
			}
			holder, waiter := r.start(t, n, lock, "REPEAT=1"), r.start(t, n, lock, "REPEAT=1")
			fence := holder.lock(0)
			waiter.send("lock")
			awaitWaiters(t, n, lock, 1)
			later := queued(t, n.Client(), "later", lock, must1(tryLock(n.Client(), "stranger", lock))(t))
			awaitRepeat := watchRepeats(t, n, lock)
			awaitRepeat()
			awaitRepeat()
			holder.do("held", "yes")
			holder.do("unlock", "unlocked")
			waiter.granted(fence)
			later.silent(t, "the later waiter")
		})
	})

	t.Run("RecipesInDocsWork", func(t *testing.T) {
		for _, r := range scriptRunners(t) {
			recipe := filesOf(t, "../docs/guides/clients.md")["export.sh"]
			if r.name == "python" {
				recipe = filesOf(t, pythonPage)["export.py"]
			}
			sh := shell{t: t, dir: "../client/shell", env: slices.Concat(r.env, []string{"IPCLOCKER_HOST=" + n.Client()}), limit: scriptTime}
			run := sh.program(r.program, "-c", recipe)
			run.title = "the recipe in " + r.name
			run.run().want(0, `(export \w+ with fence [1-9]\d*\n){2}`)
		}
	})
}

// startBreak starts lockctl break, which ends only after the holder's release or notice.
func startBreak(t *testing.T, n *farm.Node, lock string) *shellRun {
	t.Helper()
	sh := shell{t: t, env: farm.Environ(), limit: scriptTime}
	return sh.program(lockctl, "break", "--addr", n.HTTP(), lock).start()
}

// watchRepeats returns a function that waits until a waiter of the lock has repeated its request
// and has kept its place.
func watchRepeats(t *testing.T, n *farm.Node, lock string) func() {
	t.Helper()
	req, err := http.NewRequestWithContext(limited(t, 3*scriptTime), http.MethodGet, "http://"+n.HTTP()+"/v1/events?lock="+lock, nil)
	must(t, err)
	resp, err := http.DefaultClient.Do(req)
	must(t, err)
	t.Cleanup(func() { _ = resp.Body.Close() })
	events := json.NewDecoder(resp.Body)
	return func() {
		t.Helper()
		for {
			var e api.Event
			if err := events.Decode(&e); err != nil {
				t.Fatalf("the waiter of %s has not repeated its request: %v", lock, err)
			}
			if e.Kind == "renewed" && e.Fence == 0 {
				return
			}
		}
	}
}

// In each language, a holder and a waiter use the leader, which then ends. A later waiter uses
// a server that survives, so it would be first if the script lost its place.
func TestScriptsKeepHoldAndPlaceWhenTheirServerEnds(t *testing.T) {
	t.Parallel()
	for _, signal := range []syscall.Signal{syscall.SIGKILL, syscall.SIGTERM} {
		t.Run(signal.String(), func(t *testing.T) {
			f := start(t, farm.Options{Servers: 3})
			lead := leader(t, f)
			others := f.Followers(lead)
			n := others[0]
			hosts := "IPCLOCKER_HOST=" + lead.Host + ":" + n.Client() + ", " + others[1].Host
			var checks []func()
			for _, r := range scriptRunners(t) {
				lock := r.name
				holder, waiter := r.start(t, lead, lock, hosts), r.start(t, lead, lock, hosts)
				fence := holder.lock(0)
				owner := must1(tryLock(n.Client(), "stranger", lock))(t)
				waiter.send("lock")
				awaitWaiters(t, n, lock, 1)
				later := queued(t, n.Client(), "later", lock, owner)
				awaitRepeat := watchRepeats(t, n, lock)
				checks = append(checks, func() {
					awaitRepeat()
					heldBy(t, n.Client(), lock, owner)
					holder.do("held", "yes")
					// Check that the holder has reconnected to another server: it must notice a broken lock.
					breaking := startBreak(t, n, lock)
					holder.do("await-loss", "lost")
					holder.do("unlock", "failed 76")
					breaking.expect(0, "")
					waiter.granted(fence)
					later.silent(t, "the later waiter")
					waiter.do("unlock", "unlocked")
					must(t, later.grant("later", grantTime))
				})
			}
			must(t, lead.Signal(signal))
			_, err := lead.AwaitExit(limited(t, scriptTime))
			must(t, err)
			ready(t, f)
			for _, check := range checks {
				check()
			}
		})
	}
}

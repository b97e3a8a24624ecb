package job

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/holding/jobtree"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testsig"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

// The program "wrap" normally has a shepherd, as lockersh has. freezethaw and lockctl have none.
func TestWithoutAShepherd(t *testing.T) {
	testenv.Slow(t)
	t.Setenv("WRAP_GATE", "1")
	for name, test := range map[string]func(*testing.T){
		"exit": TestWrapperExitsLikeTheCommand, "unchanged": TestWrapperChangesNothingForTheCommand,
		"ignored": TestIgnoredSignalsStayIgnored, "signals": TestCommandGetsEachSignalOnce,
		"lost": TestLostLockEndsTheWholeJob, "stopped": TestLostLockEndsTheJobOfAStoppedWrapper,
		"bystander": TestLostLockKillsNoOtherProcessOfTheGroup, "daemons": TestDaemonsOutliveTheCommand,
		"killed": TestCommandDiesWithTheWrapper, "Ctrl-C": TestCtrlCRunsTheCommandsTrapOnce, "script": TestCtrlCEndsTheScriptToo,
		"Ctrl-Z": TestCtrlZStopsBothAndFgContinues, "left behind": TestCtrlZWorksAfterTheCommandHasLeftOthersBehind,
		"background": TestTerminalStopsABackgroundCommandThatReads, "window": TestWindowSizeReachesTheCommand,
	} {
		t.Run(name, test)
	}
}

// shepherded is a running "wrap" in a process group of its own.
type shepherded struct {
	wrapper, shepherd int
	out               *lines
}

// startShepherded runs a script. The variables are for the wrapper.
func startShepherded(t *testing.T, script string, env ...string) *shepherded {
	t.Helper()
	cmd := wrapper("100ms", "sh", "-c", "echo $PPID; "+script, os.Args[0])
	cmd.Env, cmd.SysProcAttr = append(cmd.Env, env...), &syscall.SysProcAttr{Setpgid: true}
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL); _ = cmd.Wait() })
	s := &shepherded{wrapper: cmd.Process.Pid, out: readLines(t, out)}
	s.shepherd = s.nextPID(t)
	return s
}

// nextPID reads a pid from the output. That process is killed at the end of the test.
func (s *shepherded) nextPID(t *testing.T) int {
	t.Helper()
	pid, err := strconv.Atoi(s.out.next())
	if err != nil {
		t.Fatal(err)
	}
	if p, ok := readProcess(pid); ok {
		t.Cleanup(func() { p.signal(syscall.SIGKILL) })
	}
	return pid
}

func (s *shepherded) isOver() bool { return !running(s.wrapper) && !running(s.shepherd) }

func TestRuleForTheEndOfAJob(t *testing.T) {
	testenv.Slow(t)
	const (
		work    = `sh -c 'trap "" TERM USR1; echo $$; exec sleep 1000'`
		forever = `while :; do sleep 0.05; done`
	)
	signal := func(s syscall.Signal, target func(*shepherded) int) func(*shepherded) {
		return func(j *shepherded) { _ = syscall.Kill(target(j), s) }
	}
	wrapper := func(j *shepherded) int { return j.wrapper }
	shepherd := func(j *shepherded) int { return j.shepherd }
	group := func(j *shepherded) int { return -j.wrapper }
	const waits, leaves, ends = "waits for", "leaves", "ends"
	cases := []struct {
		name, script string
		rest         Rest
		end          func(*shepherded)
		want         string // what the job does with the worker
	}{
		{"exit 1", `trap 'exit 1' USR1; ` + work + ` & wait`, AwaitRest, signal(syscall.SIGUSR1, wrapper), leaves},
		{"exit 255", `trap 'exit 255' USR1; ` + work + ` & wait`, EndRest, signal(syscall.SIGUSR1, wrapper), leaves},
		{"exit 137", `trap 'exit 137' USR1; ` + work + ` & wait`, AwaitRest, signal(syscall.SIGUSR1, wrapper), waits},
		{"killed", work + ` & wait`, AwaitRest, signal(syscall.SIGUSR1, wrapper), waits},
		{"exit 0 after TERM", `trap 'exit 0' TERM; ` + work + ` & wait`, AwaitRest, signal(syscall.SIGTERM, wrapper), waits},
		{"exit 0 after TERM to the group", `trap 'exit 0' TERM; ` + work + ` & wait`, AwaitRest, signal(syscall.SIGTERM, group), waits},
		{"exit 0 after TERM to the shepherd", `trap 'exit 0' TERM; ` + work + ` & wait`, AwaitRest, signal(syscall.SIGTERM, shepherd), waits},
		{"own session, group killed", `setsid ` + work + ` & wait`, AwaitRest, signal(syscall.SIGKILL, group), waits},
		{"own session, shepherd killed", `setsid ` + work + ` & wait`, AwaitRest, signal(syscall.SIGKILL, shepherd), waits},
		{"own session with an orphan", `setsid sh -c '(sleep 4 &); echo $$; exec sleep 1000' & wait`, AwaitRest, signal(syscall.SIGKILL, wrapper), waits},
		{"orphan in our session", `(` + work + ` &); ` + forever, AwaitRest, signal(syscall.SIGKILL, wrapper), waits},
		{"orphaned by a slow cleanup", `trap 'kill $!; sleep 4; exit' TERM; setsid -fw ` + work + ` & wait`, AwaitRest, signal(syscall.SIGTERM, wrapper), waits},
		{"daemon, wrapper killed", `setsid -f ` + work + `; ` + forever, AwaitRest, signal(syscall.SIGKILL, wrapper), leaves},
		{"daemon, shepherd killed", `setsid -f ` + work + `; ` + forever, AwaitRest, signal(syscall.SIGKILL, shepherd), leaves},
		{"daemon, EndRest", `setsid -f ` + work + `; ` + forever, EndRest, signal(syscall.SIGTERM, wrapper), leaves},
		{"EndRest", `setsid ` + work + ` & wait`, EndRest, signal(syscall.SIGTERM, wrapper), ends},
		{"EndRest, wrapper killed", `setsid ` + work + ` & wait`, EndRest, signal(syscall.SIGKILL, wrapper), ends},
		{"KillRest, shepherd killed", `setsid ` + work + ` & wait`, KillRest, signal(syscall.SIGKILL, shepherd), ends},
	}
	// All jobs run together, because each must be old enough for its worker to be taken for a daemon.
	jobs, commands, workers := make([]*shepherded, len(cases)), make([]int, len(cases)), make([]int, len(cases))
	for i, c := range cases {
		jobs[i] = startShepherded(t, "echo $$; "+c.script, fmt.Sprint("WRAP_REST=", int(c.rest)))
		commands[i] = jobs[i].nextPID(t)
		workers[i] = jobs[i].nextPID(t)
	}
	time.Sleep(jobtree.DaemonAge + 3*jobtree.CensusInterval)
	for i, c := range cases {
		c.end(jobs[i])
	}
	testwait.Until(t, "the end of all commands", func() bool { return !slices.ContainsFunc(commands, running) })
	time.Sleep(3 * dyingTime) // a job that ends too early does so in this time
	for i, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			if c.want == waits {
				if jobs[i].isOver() || !running(workers[i]) {
					t.Fatalf("the job is over: %v, the worker runs: %v; want that the job waits for it", jobs[i].isOver(), running(workers[i]))
				}
				_ = syscall.Kill(workers[i], syscall.SIGKILL)
			}
			testwait.Until(t, "the end of the job", jobs[i].isOver)
			if got := running(workers[i]); got != (c.want == leaves) {
				t.Errorf("after the job, the worker runs: %v; want that the job %s it", got, c.want)
			}
		})
	}
}

func TestCopiesOfASignalReachTheCommandOnce(t *testing.T) {
	testenv.Need(t, testenv.SignalMasks)
	testsig.Default() // an earlier Prepare has made us ignore the signals that our parent ignores
	for name, targets := range map[string]func(*shepherded) []int{
		"shepherd":        func(j *shepherded) []int { return []int{j.shepherd} },
		"timeout":         func(j *shepherded) []int { return []int{j.wrapper, -j.wrapper} },
		"service manager": func(j *shepherded) []int { return []int{-j.wrapper, j.shepherd} },
	} {
		t.Run(name, func(t *testing.T) {
			j := startShepherded(t, `exec "$0" signals`)
			j.out.next()
			for _, pid := range targets(j) {
				_ = syscall.Kill(pid, syscall.SIGINT)
				time.Sleep(time.Millisecond) // so that the kernel does not merge the copies
			}
			first := j.out.next()
			_ = syscall.Kill(j.shepherd, syscall.SIGTERM) // this one comes after all copies
			if got := first + " " + j.out.next(); got != "2 15" {
				t.Errorf("the command got the signals %s, want 2 15", got)
			}
		})
	}
}

func TestCommandStopsAndContinuesWithItsShepherd(t *testing.T) {
	j := startShepherded(t, `echo $$; exec "$0" signals`)
	command := j.nextPID(t)
	j.out.next()
	_ = syscall.Kill(j.wrapper, syscall.SIGUSR1) // when the command has this one, the start is over
	j.out.next()
	for _, stop := range []syscall.Signal{syscall.SIGSTOP, syscall.SIGTSTP} {
		_ = syscall.Kill(j.shepherd, stop)
		testwait.Until(t, "the command to stop", func() bool { return isStopped(command) })
		_ = syscall.Kill(j.shepherd, syscall.SIGCONT)
		testwait.Until(t, "the command to continue", func() bool { return !isStopped(command) })
	}
}

func TestNothingStartsAfterTheDeadline(t *testing.T) {
	j, err := Prepare(Options{Argv: []string{"true"}, Shepherd: true})
	if err != nil {
		t.Fatal(err)
	}
	j.Extend(bootTime(t))
	undone := false
	if err := j.openOrUndo(nil, nil, func() { undone = running(j.PID()) }); !strings.Contains(fmt.Sprint(err), ErrExpired.Error()) || !undone {
		t.Errorf("got %v, undone while the shepherd lived: %v; want %v and true", err, undone, ErrExpired)
	}
}

func TestDeadlineKillsTheJobButNotACommandAside(t *testing.T) {
	j, err := Prepare(Options{Argv: Shell([]string{"setsid -f env -i sleep 1000; exec sleep 1000"}), Shepherd: true})
	if err != nil {
		t.Fatal(err)
	}
	defer j.Close()
	j.Extend(bootTime(t) + time.Hour)
	if err := j.Open(nil, nil); err != nil {
		t.Fatal(err)
	}
	aside := make(chan error)
	go func() {
		aside <- RunAside(fmt.Sprintf("while kill -0 %d 2>&-; do sleep 0.01; done; exit 3", j.CommandPID()), nil)
	}()
	testwait.Until(t, "both processes", func() bool { return strings.Count(fmt.Sprint(j.Running()), "sleep") == 2 })
	j.deadline.set(bootTime(t))
	if exit, left := j.Wait(), j.Running(); !exit.Lost || !exit.Expired || len(left) > 0 {
		t.Errorf("got %+v and the processes %q, want an expired job without processes", exit, left)
	}
	if err := <-aside; fmt.Sprint(err) != "exit status 3" {
		t.Errorf("the command aside ended with %v, want its own status 3", err)
	}
}

func TestTreeIsFoundWithoutListsOfChildren(t *testing.T) {
	j := startShepherded(t, `echo $$; setsid -f sh -c 'echo $$; exec sleep 1000'; exec sleep 1000`)
	want := []int{j.nextPID(t), j.nextPID(t)}
	slices.Sort(want)
	defer func(old func() bool) { procfs.ListsChildren = old }(procfs.ListsChildren)
	procfs.ListsChildren = func() bool { return false }
	testwait.Until(t, "both processes to be found", func() bool {
		var got []int
		for _, p := range below(j.shepherd, func(int) bool { return false }) {
			got = append(got, p.pid)
		}
		return slices.Equal(got, want)
	})
}

func TestPauseListenerAnswersOnlyDescendants(t *testing.T) {
	testenv.Need(t, testenv.SocketPeers)
	j := startShepherded(t, `echo $$; env -i "$0" getenv WRAPPED; exec sleep 1000`)
	command := j.nextPID(t)
	if got := j.out.next(); got != "yes" {
		t.Errorf("a descendant without an environment got %q, want yes", got)
	}
	if a := askShepherd(j.shepherd); a.Command != 0 {
		t.Errorf("a process outside the job got %+v", a)
	}
	if got := procfs.Worker(j.shepherd); got != command {
		t.Errorf("the shepherd's worker is %d, want the command %d", got, command)
	}
}

// A command reaches the shepherd byte for byte, and no input breaks the reader.
func FuzzLink(f *testing.F) {
	f.Add("a\n\xff", []byte(`{"Order":{"Signal":15}}`+"\n"))
	f.Add("", []byte(`{"Open":{"Command":"YQ=="}}`))
	f.Fuzz(func(t *testing.T, word string, more []byte) {
		command, err := wordsOf(word, word)
		if err != nil || len(word)+len(more) > 8<<10 { // it must fit into the socket's buffer
			return
		}
		pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			t.Fatal(err)
		}
		from, to := newLink(os.NewFile(uintptr(pair[0]), "from")), newLink(os.NewFile(uintptr(pair[1]), "to"))
		defer to.socket.Close()
		from.send(request{Open: &opening{Command: command}}, nil)
		_, _ = from.socket.Write(more)
		_ = from.socket.Close()
		requests := messages[request](to)
		if q := <-requests; !slices.Equal(q.Open.Command.list(), []string{word, word}) {
			text, _ := json.Marshal(q)
			t.Errorf("sent %q twice, got %s", word, text)
		}
		for q := range requests {
			if q.Open != nil {
				q.Open.Command.list()
			}
		}
	})
}

// cron and ssh start a job in this way. Its process group is then orphaned.
func TestShepherdLeavesTheNewSessionOfItsWrapper(t *testing.T) {
	cmd := wrapper("1s", "sh", "-c", `for i in $(seq 600); do set -- $(cat /proc/$PPID/stat); [ $6 = $1 ] && exit; sleep 0.1; done; exit 1`)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	err := cmd.Run()
	if err != nil {
		t.Errorf("the shepherd leads no session: %v", err)
	}
}

func TestCommandBelowNohupSurvivesAHangup(t *testing.T) {
	out, err := exec.Command("nohup", os.Args[0], "wrap", "1s", "sh", "-c", "kill -HUP $$; echo alive").Output()
	if err != nil || string(out) != "alive\n" {
		t.Errorf("got %q and %v, want alive", out, err)
	}
}

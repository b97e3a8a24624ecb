package systest

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testhost"
	"github.com/lockerd/lockerd/internal/test/testjob"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

// A sudoScene has a host without a node, on which an ordinary user runs workers below sudo.
type sudoScene struct {
	hostScene
	site *testjob.Site
	env  []string // for the jobs
}

func newSudoScene(t *testing.T, locks ...string) sudoScene {
	site, err := testjob.NewSite(t.TempDir(), lockersh, locks...)
	must(t, err)
	s := sudoScene{hostScene{t, start(t, farm.Options{Machines: true, Bare: 1}), t.TempDir()}, site, nil}
	awaitLatestFormat(t, s.Farm)
	must(t, site.Mount(s.Bare[0]))
	return s
}

// work starts a job, and waits for its one worker. The command is a script.
func (s sudoScene) work(lock, options, command string) *testjob.Job {
	return s.workOn(s.Bare[0], lock, options, command)
}

func (s sudoScene) workOn(host *testhost.Host, lock, options, command string) *testjob.Job {
	j := startLogged(s.T, s.site, testjob.Spec{
		Name: "first", Lock: lock, Host: host, Env: append([]string{"IPCLOCKER_HOST=" + s.Nodes[0].Host}, s.env...),
		Shape: testjob.Shape{Workers: 1, Command: []string{"sh", "-c", command}}, Holder: `exec lockersh ` + options + ` -- "$@"`,
	})
	awaitWorkers(s.T, j)
	return j
}

func (s sudoScene) awaitOutput(j *testjob.Job, text string) {
	s.Helper()
	testwait.Within(s.T, time.Minute, j.Lock+" to say: "+text, isTrue(func() bool { return strings.Contains(j.Output(), text) }))
}

// reserve returns a scene whose jobs have the ticket in their environment.
func (s sudoScene) reserve(lock string) sudoScene {
	s.now("lockctl reserve "+lock+" --reason test --for 1h >"+lock, "exit 0")
	text, err := os.ReadFile(filepath.Join(s.dir, lock))
	must(s.T, err)
	s.env = []string{"LOCKER_TICKET=" + strings.TrimSpace(string(text))}
	return s
}

// In most of these jobs, KILL is the first signal for the user's own processes.
func TestWorkBelowSudoIsAlwaysAskedToStop(t *testing.T) {
	needJobPrograms(t)
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	options := map[string]string{
		"paused": "--failover 6", "lease": "--lease 6", "graceless": "--grace 0", "deadly": "--on-lost KILL",
		"exec": "--exec --grace 0", "killed": "",
	}
	stubborn := map[string]string{"stubborn": "", "stubborn-exec": "--exec"} // only sudo can kill these workers
	s := newSudoScene(t, slices.AppendSeq(slices.Collect(maps.Keys(options)), maps.Keys(stubborn))...)
	jobs := make(map[string]*testjob.Job)
	for lock, option := range options {
		jobs[lock] = s.work(lock, "--lock $LOCK "+option, "exec sudo -n worker 1")
	}
	for lock, option := range stubborn {
		jobs[lock] = s.work(lock, "--lock $LOCK --grace 0.2 "+option, "exec sudo -n worker 1 stubborn")
	}
	awaitEnd := func(locks ...string) {
		for _, lock := range locks {
			testwait.Within(t, time.Minute, "the end of the worker of "+lock, isTrue(func() bool { _, alive := jobs[lock].Workers(); return alive == 0 }))
		}
	}
	must(t, jobs["killed"].Signal(syscall.SIGKILL, testjob.Lockersh))
	s.now("lockctl break graceless deadly exec stubborn stubborn-exec", "exit 0")
	for lock := range stubborn {
		s.now("lockersh --timeout 60 --lock "+lock+" true", "exit 0")
		if _, alive := jobs[lock].Workers(); alive > 0 {
			t.Errorf("the worker of %s has run beside the next holder", lock)
		}
	}
	awaitEnd("killed", "graceless", "deadly", "exec")

	must(t, s.Cut(s.Bare[0]))
	s.awaitOutput(jobs["paused"], "no contact")
	s.now("lockctl break --now paused", "exit 0")
	awaitEnd("lease")
	must(t, s.Heal(s.Bare[0]))
	awaitEnd("paused")
}

func TestBreakLeavesTheLockToWorkThatSurvivesKill(t *testing.T) {
	needJobPrograms(t)
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	s := newSudoScene(t, "db")
	must(t, s.site.Mount(s.Nodes[0].Machine))
	j := s.workOn(s.Nodes[0].Machine, "db", "--lock db --grace 0.2", "sudo -n /bin/sh -c '/run/jobs/bin/worker 1; true'")
	s.now("lockctl break db", "db stays held.*--now.*exit 1")
	s.now("lockersh --lock db --try true", "exit 75")
	s.now("lockctl why db", "outlasted its notice.*break --now")
	must(t, j.Finish())
	s.now("lockersh --lock db --timeout 60 true", "exit 0")
}

func TestWorkBelowSudoThatGetsNoSignal(t *testing.T) {
	needJobPrograms(t)
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	const deaf = "sudo -n /bin/sh -c '/run/jobs/bin/worker 1; true'" // sudo signals only the shell
	s := newSudoScene(t, "daemon", "late", "board", "bench")
	late := s.work("late", "-v --lock late --replace --grace 0.2 --failover off", deaf)
	s.awaitOutput(late, "--failover alone would not let it move, because of sh")
	s.job(s.Nodes[0].Machine, "newer", "--lock late --replace true")
	guest := s.reserve("board").work("board", "--grace 0.2 --ticket env", deaf)
	s.now("lockctl extend --ticket @board --for 1", "exit 0")

	// A daemon keeps no lock, and is named.
	daemon := s.work("daemon", "--lock daemon --replace --grace 0.2", "setsid -f "+deaf+"; sleep 170")
	s.now("lockersh --lock daemon --replace --timeout 60 true", "exit 0")
	s.awaitOutput(daemon, "may not signal the job's daemon worker")

	// The end of a reservation waits for the work of its guest.
	s.awaitOutput(guest, "lasts until the end of worker")
	s.now("lockersh --lock board --try true", "exit 75")
	must(t, guest.Finish())
	s.now("lockersh --lock board --timeout 60 true", "exit 0")

	// Other work keeps the lock. The checks report that, and their advice works.
	s.soon("lockctl status --check", "outlasted its notice.*exit [1-9]")
	s.now("lockctl jobs --check", "late.*IN DOUBT.*exit [1-9]")
	const follow = ` | grep -o 'lockctl break [-a-z ]* [0-9]* [a-z]*' | tail -n 1 | timeout 60 sh`
	s.now("lockctl status | grep -o 'lockctl break --now --fence [0-9]*' | sed 's/$/ --dry-run/' | sh", "Would break: late,.*exit 0")
	s.now("lockctl why late"+follow, "Broken: late.*exit 0")
	s.soon("cat newer", "status 0")

	// Nothing reports the end of a killed guest on this host, so a plain break would wait for ever.
	killed := s.reserve("bench").work("bench", "--failover 1h --ticket env", deaf)
	s.soon("lockctl why bench", "pinned by sh")
	must(t, killed.Signal(syscall.SIGSTOP, testjob.Shepherd))
	must(t, killed.Signal(syscall.SIGKILL, testjob.Lockersh, testjob.Shepherd))
	s.now("lockctl why bench"+follow, "Broken: bench.*exit 0")
}

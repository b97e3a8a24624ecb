package systest

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testhost"
	"github.com/lockerd/lockerd/internal/test/testjob"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

const electionPage = "../docs/guides/leader-election.md"

var monitorPace = testwait.Pace{Limit: time.Minute, Every: 200 * time.Millisecond}

// A service is one of the guide's three. Its name replaces "scheduler" in the guide's text, so that all run side by side.
type service struct {
	name, command string
	journal       string // its replicas' output, as the test sees it
	replicas      map[*testhost.Host]*shellRun
	fence         int // of the latest leader
}

// A serviceSite has the guide's services on a cluster of lockctl init. The monitor runs on the server.
type serviceSite struct {
	t        *testing.T
	monitor  shell
	bin      string // on the hosts
	services []*service
}

func TestServicesOfTheGuideElectOneLeader(t *testing.T) {
	testenv.NeedRoot(t, "creating hosts needs root")
	needInterpreters(t, "/usr/bin/python3")
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	f := start(t, farm.Options{Servers: 1, Agents: 2, Init: true, Args: []string{"--long-wait", "1s"}})
	e, a, b := newServiceSite(t, f), f.Nodes[1].Machine, f.Nodes[2].Machine
	const stopped, killed, lost = `^(0|143)$`, `^137$`, `^(1|76)$`

	const (
		healthy   = `^OK: .* has 1 running .*, and 1 on standby\.\nstatus 0`
		noStandby = `^NOT OK: \S+ has 0 of 1 on standby\.\nstatus 1`
		drained   = `^NOT OK: \S+ has 0 of 1 on standby\.\n.* its host is drained.*\nstatus 1`
		young     = `^NOT OK: \S+ has 0 of 1 running [^,]*\n.* has had the lock for only .*\nstatus 1`
		nobody    = `^NOT OK: \S+ has 0 of 1 running .*\n  nobody holds .*\nstatus 1`
	)

	e.expectChecks(nobody)
	e.start(a)
	e.awaitLeader(a)
	e.expectChecks(noStandby)
	e.standBy(b)
	e.expectChecks(healthy)
	for _, s := range e.services {
		e.monitor.run("lockctl locks "+s.name).expect(0, "waits .* exclusive, standby ")
		e.monitor.run("lockctl why "+s.name).expect(0, " exclusive, standby ")
		nobodyShell(t, a).run("lockctl expect --standbys 1 "+s.name).expect(0, "^OK") // through an agent
	}

	t.Log("a standby stops")
	e.signal(b, syscall.SIGTERM)
	e.expectEnd(b, stopped)
	e.expectChecks(noStandby)
	e.standBy(b)
	e.expectChecks(healthy)

	t.Log("a standby's host is drained")
	admin := rootShell(t, f.Nodes[0].Machine)
	admin.run("lockctl drain "+b.Name).expect(0, "")
	e.expectChecks(drained)
	admin.run("lockctl resume --node "+b.Name).expect(0, "")
	e.expectChecks(healthy)

	t.Log("the leader stops")
	e.signal(a, syscall.SIGTERM)
	e.expectEnd(a, `^0$`)
	e.awaitLeader(b)
	e.expectChecks(noStandby)
	e.standBy(a)
	e.expectChecks(healthy)

	t.Log("each new leader crashes, and is restarted")
	for _, leader := range []*testhost.Host{b, a, b} {
		e.signal(leader, syscall.SIGKILL)
		e.expectEnd(leader, killed)
		e.awaitQueue(0)
		e.standBy(leader)
		e.expectChecksAtAge("1m", young)
	}
	e.awaitLeader(a)
	e.expectChecks(healthy)

	t.Log("a standby is killed")
	e.signal(b, syscall.SIGKILL)
	e.expectEnd(b, killed)
	e.expectChecks(noStandby)
	e.standBy(b)
	e.expectChecks(healthy)

	t.Log("the leader's host is cut off")
	must(t, f.Cut(a))
	e.awaitLeader(b)
	e.expectEnd(a, lost)
	e.expectChecks(noStandby)
	must(t, f.Heal(a))
	e.standBy(a)
	e.expectChecks(healthy)
	e.expectJobs(1, "FAILED")

	t.Log("a clean stop closes the past failures")
	e.signal(b, syscall.SIGTERM)
	e.expectEnd(b, `^0$`)
	e.awaitLeader(a)
	e.standBy(b)
	e.expectChecks(healthy)
	e.expectJobs(0, "^OK")

	t.Log("the leader's host dies")
	must(t, f.Cut(a)) // a dead kernel closes no connections
	a.PowerOff()
	e.awaitLeader(b)
	e.expectChecks(noStandby)

	t.Log("the last replica stops")
	e.signal(b, syscall.SIGTERM)
	e.expectEnd(b, `^0$`)
	e.expectChecks(nobody)
	for _, s := range e.services {
		e.findLeader(s).expect(1, "^there is no leader\n$")
		if fences := s.steps(t); !slices.IsSorted(fences) {
			t.Errorf("%s: a former leader has worked beside its successor: the steps have the fences %v", s.name, fences)
		}
	}

	t.Log("the cluster is down")
	f.Nodes[0].Kill()
	for _, check := range e.checks() {
		e.monitor.run(check).expect(69, "no answer")
	}
}

func TestSampleAlertsOfAService(t *testing.T) {
	testenv.NeedProgram(t, "promtool")
	t.Parallel()
	dir := t.TempDir()
	must(t, os.WriteFile(filepath.Join(dir, "rules.yml"), []byte(codeBlocks(t, "../docs/guides/alerts.md", "yaml")[0]), 0o600))
	must(t, os.WriteFile(filepath.Join(dir, "test.yml"), must1(os.ReadFile("testdata/service-alerts.test.yml"))(t), 0o600))
	program(t, "promtool", "test", "rules", filepath.Join(dir, "test.yml"))
}

func newServiceSite(t *testing.T, f *farm.Farm) *serviceSite {
	dir, names := t.TempDir(), []string{"shell-service", "go-service", "python-service"}
	site := must1(testjob.NewSite(dir, lockersh, names...))(t)
	for _, n := range f.Nodes {
		must(t, site.Mount(n.Machine))
	}
	e := &serviceSite{t: t, monitor: nobodyShell(t, f.Nodes[0].Machine)}
	e.bin = filepath.Dir(must1(site.Install("lockerd.py", "../client/python/lockerd.py", 0o644))(t))
	save := func(file, text, name string) string {
		path := filepath.Join(dir, file)
		must(t, os.WriteFile(path, []byte(strings.ReplaceAll(text, "scheduler", name)), 0o600))
		return path
	}
	install := func(path string) { must1(site.Install(filepath.Base(path), path, 0o755))(t) }

	shell, python := commandsBelow(t, electionPage, "Under lockersh"), codeBlocks(t, electionPage, "python")
	install(save(names[0], regexp.MustCompile(`(?m)^    `).ReplaceAllString(shell[1], ""), names[0]))
	program(t, "go", "build", "-trimpath", "-o", filepath.Join(dir, names[1]), save("main.go", codeBlocks(t, electionPage, "go")[0], names[1]))
	install(filepath.Join(dir, names[1]))
	install(save(names[2], python[0], names[2]))
	commands := []string{strings.TrimSpace(shell[0]), `./scheduler "$(hostname):8080"`, `python3 scheduler "$(hostname):8080"`}
	for i, name := range names {
		install(save("find-"+name, python[1], name))
		e.services = append(e.services, &service{
			name: name, command: strings.ReplaceAll(commands[i], "scheduler", name),
			journal: filepath.Join(dir, "jobs", name, "journal"), replicas: map[*testhost.Host]*shellRun{},
		})
	}
	return e
}

// steps returns the fence of each step that any replica has taken, in the order of time.
func (s *service) steps(t *testing.T) (fences []int) {
	for _, m := range regexp.MustCompile(`fence (\d+)\n`).FindAllStringSubmatch(string(must1(os.ReadFile(s.journal))(t)), -1) {
		fences = append(fences, must1(strconv.Atoi(m[1]))(t))
	}
	return fences
}

func (e *serviceSite) start(h *testhost.Host) {
	for _, s := range e.services {
		s.replicas[h] = nobodyShell(e.t, h).start(`cd "$1"; exec `+s.command+` >>"../$2/journal"`, e.bin, s.name)
		s.replicas[h].reap()
	}
}

// standBy starts replicas, and waits until they are queued.
func (e *serviceSite) standBy(h *testhost.Host) {
	e.t.Helper()
	e.start(h)
	e.awaitQueue(1)
}

func (e *serviceSite) awaitQueue(length int) {
	e.t.Helper()
	for _, s := range e.services {
		e.monitor.until(monitorPace, "lockctl why --json "+s.name, fmt.Sprintf(`"queue": ?%d\b`, length))
	}
}

// expectJobs asks for the open failures.
func (e *serviceSite) expectJobs(status int, want string) {
	e.t.Helper()
	for _, s := range e.services {
		e.monitor.run("lockctl jobs --check --lock "+s.name).expect(status, want)
	}
}

func (e *serviceSite) signal(h *testhost.Host, signal syscall.Signal) {
	for _, s := range e.services {
		must(e.t, s.replicas[h].Process.Signal(signal))
	}
}

func (e *serviceSite) expectEnd(h *testhost.Host, status string) {
	e.t.Helper()
	for _, s := range e.services {
		r := s.replicas[h]
		if !r.endsWithin(time.Minute) {
			e.t.Fatalf("%s on %s has not ended:\n%s", s.name, h.Name, r.output())
		}
		if err := matches(strconv.Itoa(r.status()), status); err != nil {
			e.t.Fatalf("the status of %s on %s: %v\n%s", s.name, h.Name, err, r.output())
		}
	}
}

// awaitLeader waits until a new leader has taken three steps, between which those of a former leader would show.
func (e *serviceSite) awaitLeader(h *testhost.Host) {
	e.t.Helper()
	for _, s := range e.services {
		testwait.Within(e.t, time.Minute, "a new leader of "+s.name, func() error {
			fences := s.steps(e.t)
			last := fences[max(0, len(fences)-3):]
			if len(last) < 3 || last[0] != last[2] || last[0] <= s.fence {
				return fmt.Errorf("the last steps have the fences %v", last)
			}
			found := e.findLeader(s).output()
			if found != fmt.Sprintf("%s:8080 leads with fence %d\n", h.Name, last[0]) {
				return fmt.Errorf("the fence %d works, and the lookup says %q", last[0], found)
			}
			s.fence = last[0]
			return nil
		})
	}
}

func (e *serviceSite) findLeader(s *service) *shellRun {
	return e.monitor.run(`python3 "$1/find-$2"`, e.bin, s.name)
}

func (e *serviceSite) checks() []string {
	return strings.Split(strings.TrimSpace(commandsBelow(e.t, electionPage, "Monitor the service")[0]), "\n")
}

// expectChecks runs the guide's two checks, with a short --min-age. The cluster must be healthy.
func (e *serviceSite) expectChecks(want string) {
	e.t.Helper()
	e.expectChecksAtAge("1s", want)
}

func (e *serviceSite) expectChecksAtAge(age, want string) {
	e.t.Helper()
	checks := e.checks()
	e.monitor.until(monitorPace, checks[0]+" && echo passed", "\npassed\n")
	for _, s := range e.services {
		check := strings.NewReplacer("scheduler", s.name, "--min-age 1m", "--min-age "+age).Replace(checks[1])
		e.monitor.until(monitorPace, check+" && echo status 0 || echo status $?", want)
	}
}

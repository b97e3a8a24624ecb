package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/cmd/internal/docker"
	"github.com/lockerd/lockerd/cmd/internal/handoff"
	"github.com/lockerd/lockerd/cmd/internal/holdref"
	"github.com/lockerd/lockerd/internal/explain"
	"github.com/lockerd/lockerd/internal/product"
	"github.com/lockerd/lockerd/internal/tie"
	"github.com/lockerd/lockerd/job"
	"github.com/lockerd/lockerd/transport"
)

const (
	// relayInterval is the longest time between two questions to the relay.
	relayInterval = time.Second
	// quietTime is how long containers may outlast the command, before lockersh says so.
	quietTime = time.Second
	// lastingTrouble is how many reports in a row must name trouble. One may be a race with a container's end.
	lastingTrouble = 2
	// maxTempDir leaves room for our names in the 107 bytes of a socket's path (unix(7)).
	maxTempDir = 60
)

// dockerMode is the value of --docker: true, false or "all".
type dockerMode struct{ on, all bool }

// Set implements pflag.Value, like String and Type.
func (d *dockerMode) Set(text string) error {
	word := strings.ToLower(strings.TrimSpace(text))
	on, err := strconv.ParseBool(word)
	all := word == "all"
	if err != nil && !all {
		return errors.New("wants all, true or false")
	}
	*d = dockerMode{on || all, all}
	return nil
}

func (d *dockerMode) String() string { return strconv.FormatBool(d.on) }
func (d *dockerMode) Type() string   { return "boolfunc" } // see killRest

// containers is lockersh's side of the relay of --docker: see the program lockersh-docker. Without
// that option it is nil, which all methods accept.
type containers struct {
	docker.Setup
	until      atomic.Int64 // the latest deadline; every order repeats it
	restarting sync.Mutex
}

// startRelay starts the relay for a job that is prepared. As a default, --docker does nothing on a
// host without an engine.
func (s *settings) startRelay(j *job.Job) (*containers, error) {
	if !s.docker.on {
		return nil, nil
	}
	setup, err := docker.NewSetup()
	c := &containers{Setup: setup}
	c.Owners, c.Grace, c.Pause, c.All = []int{os.Getpid(), j.PID()}, s.job.Grace, s.locker.Failover > 0, s.docker.all
	if err != nil && s.dockerIsDefault {
		return nil, nil
	}
	if err == nil {
		c.Program, err = product.FindPart(docker.Program)
	}
	if err == nil {
		c.Dir, err = os.MkdirTemp(socketDir(), "lockersh-docker-")
	}
	if err == nil {
		c.Ties = tie.Delegate()
		err = c.launch()
	}
	if err != nil {
		_ = os.RemoveAll(c.Dir)
		return nil, fmt.Errorf("--docker: %w", err)
	}
	return c, nil
}

// socketDir returns a place that suits both a socket and the URL in DOCKER_HOST. It avoids /tmp and
// /var/tmp, because a sandbox gives its programs their own.
func socketDir() string {
	unfit := func(r rune) bool { return r <= ' ' || r > '~' || strings.ContainsRune("%?#:", r) }
	for _, dir := range []string{filepath.Clean(os.TempDir()), "/run", "/dev/shm"} {
		private := strings.HasPrefix(strings.TrimPrefix(dir, "/var")+"/", "/tmp/")
		if !private && len(dir) <= maxTempDir && filepath.IsAbs(dir) && !strings.ContainsFunc(dir, unfit) && unix.Access(dir, unix.W_OK) == nil {
			return dir
		}
	}
	return "/tmp"
}

// launch starts the relay outside the job, so that it outlasts every signal to the job.
func (c *containers) launch() error {
	setup, _ := json.Marshal(c.Setup) // cannot fail for these types
	err := job.RunAside(`exec "$LOCKER_RELAY"`, []string{"LOCKER_RELAY=" + c.Program, docker.SetupVariable + "=" + string(setup)})
	if err != nil {
		return fmt.Errorf("cannot start %s: %w", docker.Program, err)
	}
	return nil
}

// host returns the job's DOCKER_HOST.
func (c *containers) host() string {
	if c == nil {
		return ""
	}
	return c.Host()
}

// follow tells the relay which hold its containers belong to.
func (c *containers) follow(hold holdref.Ref) {
	c.restarting.Lock()
	c.Hold = &hold
	c.restarting.Unlock()
	c.report()
}

// environment returns the changes that send the job's Docker clients to the relay.
func (c *containers) environment() []string {
	if c == nil {
		return nil
	}
	chain := handoff.Chain(os.Getenv(docker.RelaysVariable), "unix://"+c.Socket, c.Host())
	changes := []string{"DOCKER_HOST=" + c.Host(), docker.RelaysVariable + "=" + chain, docker.ChosenVariable + "=" + c.Chosen}
	dir := c.LendBuilder()
	if dir != "" {
		changes = append(changes, "BUILDX_CONFIG="+dir)
	}
	return changes
}

// order gives the relay an order, and replaces a relay that was killed. Without an answer, containers
// count as running.
func (c *containers) order(o docker.Order) docker.Report {
	if c == nil {
		return docker.Report{}
	}
	c.restarting.Lock()
	defer c.restarting.Unlock()
	o.Until, o.Hold = time.Duration(c.until.Load()), c.Hold
	report, err := c.Send(o)
	if errors.Is(err, syscall.ECONNREFUSED) {
		_ = c.launch() // the next line tells
		report, err = c.Send(o)
	}
	if err != nil {
		const all = "the job's containers"
		return docker.Report{Work: []string{all}, Pin: all, Unpaused: all, Trouble: fmt.Sprint("the relay job-docker does not answer: ", err)}
	}
	return report
}

func (c *containers) report() docker.Report { return c.order(docker.Order{}) }

// extend moves the deadline of the containers, and does not block.
func (c *containers) extend(until time.Duration) {
	if c != nil {
		c.until.Store(int64(until))
		go c.report() // ends within docker.OrderTime of its turn
	}
}

// unpaused gives the engine a moment to pause the containers, and names one that it has not paused.
func (c *containers) unpaused() string {
	for until := time.Now().Add(docker.OrderTime); ; time.Sleep(firstNaming) {
		report := c.report()
		if report.Unpaused == "" || report.Pin != "" || time.Now().After(until) {
			return report.Unpaused
		}
	}
}

// watchEngine tells the user of lasting trouble with the engine while the command runs, because a
// client of a hanging engine waits in silence. Its questions also replace a relay that was killed.
func (r *lockedJob) watchEngine(ctx context.Context) {
	for troubled := 0; r.containers != nil; { // reports in a row
		select {
		case <-time.After(relayInterval):
		case <-r.job.Ended():
			return
		case <-ctx.Done():
			return
		}
		report := r.containers.report()
		troubled++
		if report.Trouble == "" {
			troubled = 0
		}
		if troubled == lastingTrouble {
			fmt.Fprintln(stderr, r.containersLine(report))
		}
	}
}

// awaitContainers is the part of watch after the end of the job's processes. At the second signal that
// cancels the job, it leaves the containers to the shepherd.
func (r *lockedJob) awaitContainers(exit job.Exit, lost <-chan client.Loss) (_ job.Exit, left bool) {
	since, said := time.Now(), ""
	for pause := time.Millisecond; ; pause = min(2*pause, firstNaming+time.Since(since)/10, relayInterval) {
		report := r.containers.order(docker.Order{End: r.endSignal, Close: true})
		if len(report.Work) == 0 {
			return exit, false
		}
		if r.interrupted && exit.Code == 0 { // docker exec exits with 0 at a signal, although its work is not done
			exit.Code = 128 + int(syscall.SIGTERM)
		}
		if exit.Lost && time.Since(since) > r.containers.Grace+killTime/2 {
			exit.Left += len(report.Work)
			return exit, false
		}
		if line := r.containersLine(report); line != said && !exit.Lost && time.Since(since) > quietTime {
			fmt.Fprintln(stderr, line)
			said = line
		}
		select {
		case <-time.After(pause):
		case loss := <-lost:
			lost, exit.Lost, since = nil, true, time.Now()
			r.reportLoss(loss)
			r.cutShort(r.lostSignal, true)
		case <-r.cancels:
			left = r.endSignal != 0 && said != "" && r.job.Leave()
			if left {
				return exit, true
			}
			r.cutShort(syscall.SIGTERM, true)
		}
	}
}

func (r *lockedJob) containersLine(report docker.Report) string {
	line := fmt.Sprintf("lockersh: the lock %s lasts until the end of %s", r.names(), listNames(report.Work))
	if report.Trouble != "" {
		line += "; " + transport.Printable(report.Trouble) + "; repair that, or use " + r.breakCommand()
	}
	return line
}

// breakCommand returns the command that ends this job, and no other.
func (r *lockedJob) breakCommand() string {
	return explain.BreakCommand(r.lock.Fence(), transport.ToUTF8(r.lock.LockName()))
}

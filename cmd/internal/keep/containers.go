package keep

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/cmd/internal/docker"
	"github.com/lockerd/lockerd/cmd/internal/handoff"
	"github.com/lockerd/lockerd/cmd/internal/holdref"
	"github.com/lockerd/lockerd/internal/holder"
	"github.com/lockerd/lockerd/internal/product"
	"github.com/lockerd/lockerd/internal/tie"
	"github.com/lockerd/lockerd/job"
)

const (
	// relayInterval is the time between two questions to the relay while the command runs.
	relayInterval = time.Second
	// pauseCheck is the time between two questions while the engine pauses the containers.
	pauseCheck = 50 * time.Millisecond
	// lastingTrouble is how many reports in a row must name trouble. One may be a race with a container's end.
	lastingTrouble = 2
)

// Containers is the holder's side of the relay of --docker: see the program lockersh-docker. Without
// that option it is nil, which all methods accept.
type Containers struct {
	docker.Setup
	until      atomic.Int64 // the latest deadline; every order repeats it
	restarting sync.Mutex
	planned    atomic.Bool // the relay has yet to start, so there are no containers
}

// PlanRelay does all that must precede the request for the lock, and checks that [Containers.Start] can work.
// It fills in the fields Program and Ties of the setup.
func PlanRelay(setup docker.Setup) (c *Containers, err error) {
	c = &Containers{Setup: setup}
	c.planned.Store(true)
	c.Program, err = product.FindPart(docker.Program)
	if err != nil {
		return nil, err
	}
	dir, err := docker.MakeDir()
	if err != nil {
		return nil, err
	}
	_ = os.Remove(dir)                                                      // only a relay could remove it after a kill
	c.Ties = tie.Delegate(func() { go c.Order(docker.Order{Retie: true}) }) // ends within docker.OrderTime of its turn
	return c, nil
}

// Planned reports whether the relay has yet to start.
func (c *Containers) Planned() bool { return c != nil && c.planned.Load() }

// Start starts the relay if it is planned, and fills in the field Dir of the setup.
func (c *Containers) Start() (err error) {
	if !c.Planned() {
		return nil
	}
	c.Dir, err = docker.MakeDir()
	if err != nil {
		return err
	}
	err = c.launch()
	if err != nil {
		_ = os.RemoveAll(c.Dir)
		return err
	}
	c.planned.Store(false)
	return nil
}

// launch starts the relay outside the job, so that it outlasts every signal to the job.
func (c *Containers) launch() error {
	setup, _ := json.Marshal(c.Setup) // cannot fail for these types
	err := job.RunAside(`exec "$LOCKER_RELAY"`, []string{"LOCKER_RELAY=" + c.Program, docker.SetupVariable + "=" + string(setup)})
	if err != nil {
		return fmt.Errorf("cannot start %s: %w", docker.Program, err)
	}
	return nil
}

// host returns the job's DOCKER_HOST.
func (c *Containers) host() string {
	if c == nil || c.Planned() {
		return ""
	}
	return c.Host()
}

// Follow tells the relay which hold its containers belong to.
func (c *Containers) Follow(hold holdref.Ref) {
	c.restarting.Lock()
	c.Hold = &hold
	c.restarting.Unlock()
	c.report()
}

// Environment returns the changes that send the job's Docker clients to the relay.
func (c *Containers) Environment() []string {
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

// Order gives the relay an order, and replaces a relay that was killed. Without an answer, containers
// count as running.
func (c *Containers) Order(o docker.Order) docker.Report {
	if c == nil || c.Planned() {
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

func (c *Containers) report() docker.Report { return c.Order(docker.Order{}) }

// extend moves the deadline of the containers, and does not block.
func (c *Containers) extend(until time.Duration) {
	if c != nil {
		c.until.Store(int64(until))
		go c.report() // ends within docker.OrderTime of its turn
	}
}

// unpaused gives the engine a moment to pause the containers, and names one that it has not paused.
func (c *Containers) unpaused() string {
	for until := time.Now().Add(docker.OrderTime); ; time.Sleep(pauseCheck) {
		report := c.report()
		if report.Unpaused == "" || report.Pin != "" || time.Now().After(until) {
			return report.Unpaused
		}
	}
}

func containersOf(r docker.Report) holder.Containers {
	return holder.Containers{Running: r.Work, Trouble: r.Trouble, Stay: r.Stays}
}

// watchEngine tells the user of lasting trouble with the engine while the command runs, because a
// client of a hanging engine waits in silence. Its questions also replace a relay that was killed.
func (j *Job) watchEngine(ctx context.Context, tell func(holder.Tell)) {
	for troubled := 0; ; { // reports in a row
		select {
		case <-time.After(relayInterval):
		case <-j.Processes.Ended():
			return
		case <-ctx.Done():
			return
		}
		report := j.Containers.report()
		troubled++
		if report.Trouble == "" {
			troubled = 0
		}
		if troubled == lastingTrouble {
			tell(holder.Tell{News: holder.ContainersKeepLock, Containers: containersOf(report)})
		}
	}
}

package work

import (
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
	"github.com/lockerd/lockerd/internal/conn/tie"
	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/holding/keep"
	"github.com/lockerd/lockerd/internal/job"
	"github.com/lockerd/lockerd/internal/product"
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
	_ = os.Remove(dir)                                                     // only a relay could remove it after a kill
	c.Ties = tie.Delegate(func() { go c.post(docker.Order{Retie: true}) }) // ends within docker.OrderTime of its turn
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

// PauseAtDeadline sets docker.Setup.Pause. The relay learns that from the next order.
func (c *Containers) PauseAtDeadline() {
	if c != nil {
		c.restarting.Lock()
		defer c.restarting.Unlock()
		c.Pause = true
	}
}

// Follow tells the relay which hold its containers belong to.
func (c *Containers) Follow(hold holdref.Ref) {
	c.restarting.Lock()
	c.Hold = &hold
	c.restarting.Unlock()
	c.post(docker.Order{})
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

// Order implements keep.Containers.
func (c *Containers) Order(o keep.RelayOrder) (holder.RelayReport, error) {
	report, err := c.send(docker.Order{End: o.End, Ending: o.Ending, Close: o.Close})
	return reportOf(report), err
}

// send gives the relay an order, and replaces a relay that was killed.
func (c *Containers) send(o docker.Order) (docker.Report, error) {
	if c == nil || c.Planned() {
		return docker.Report{}, nil
	}
	c.restarting.Lock()
	defer c.restarting.Unlock()
	o.Until, o.Hold, o.Pause = time.Duration(c.until.Load()), c.Hold, c.Pause
	report, err := c.Send(o)
	if errors.Is(err, syscall.ECONNREFUSED) {
		_ = c.launch() // the next line tells
		report, err = c.Send(o)
	}
	return report, err
}

// post gives an order whose answer does not matter.
func (c *Containers) post(o docker.Order) { _, _ = c.send(o) }

// Extend moves the deadline of the containers, and does not block.
func (c *Containers) Extend(until time.Duration) {
	if c != nil {
		c.until.Store(int64(until))
		go c.post(docker.Order{}) // ends within docker.OrderTime of its turn
	}
}

func reportOf(r docker.Report) holder.RelayReport {
	return holder.RelayReport{Containers: holder.Containers{Running: r.Work, Trouble: r.Trouble, Stay: r.Stays}, Pin: r.Pin, Unpaused: r.Unpaused}
}

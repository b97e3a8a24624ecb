// Package docker has what lockersh and its relay, the program lockersh-docker, both know: where the
// engine is, what its answers mean, and how the two talk. For a job without a relay, a [Request] asks the engine directly.
//
// Each job has a directory of its own, with the socket that the job uses as its DOCKER_HOST. An order
// is one connection to a second socket, with a line of JSON in each direction. So lockersh
// and its shepherd can both give orders, and a new relay can replace a killed one.
package docker

import (
	"encoding/json"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/cmd/internal/holdref"
	"github.com/lockerd/lockerd/internal/conn/tie"
)

const (
	// Program is the relay's file, beside that of lockersh.
	Program = "lockersh-docker"
	// SetupVariable passes a [Setup] to the relay, as JSON.
	SetupVariable = "LOCKER_RELAY_SETUP"
	// RelaysVariable lists the relays of nested jobs, separated by blanks. Each passes its requests on to
	// the one before it.
	RelaysVariable = "LOCKER_RELAYS"
	// ChosenVariable passes Setup.Chosen to the relays of inner jobs.
	ChosenVariable = "LOCKER_ENGINE"
	// OrderTime limits one order. The relay answers from memory, and never waits for the engine.
	OrderTime = 2 * time.Second
	// maxMessage is the largest order or report, in bytes.
	maxMessage = 1 << 20
)

// Setup describes the relay of one job.
type Setup struct {
	Engine
	Program string // the path of the relay
	Dir     string
	Buildx  string // the user's directory of buildx
	// Chosen is the socket of the engine behind all relays, if a context has chosen it. The relay then
	// refuses clients whose context means another engine.
	Chosen string
	Owners []int // when these processes have all ended, the relay ends the containers
	Grace  time.Duration
	Pause  bool // at the deadline, containers are paused instead of killed
	All    bool // detached containers are part of the job, unless it ends by itself

	Ties tie.Secret   // the relay is lockersh's deputy: see tie.Delegate
	Hold *holdref.Ref // nil until the lock is granted
}

// NewSetup returns a Setup for the engine that the docker command would use.
func NewSetup() (s Setup, err error) {
	s.Engine, err = findEngine()
	s.Buildx = buildxDir()
	switch {
	case s.ByContext:
		s.Chosen = s.Socket
	case slices.Contains(strings.Fields(os.Getenv(RelaysVariable)), "unix://"+s.Socket):
		s.Chosen = os.Getenv(ChosenVariable)
	}
	return s, err
}

// Host returns the job's DOCKER_HOST.
func (s *Setup) Host() string { return "unix://" + s.JobSocket() }

// JobSocket returns the socket that the job uses instead of the engine's.
func (s *Setup) JobSocket() string { return filepath.Join(s.Dir, "docker.sock") }

// OrderSocket returns the socket for orders. It is abstract (unix(7)), so that nobody can remove it.
func (s *Setup) OrderSocket() string { return "@" + s.Dir }

// An Order can be repeated without harm. The zero Order only asks for a report.
type Order struct {
	Until  time.Duration  // move the deadline forward to this time on CLOCK_BOOTTIME
	End    syscall.Signal // the containers get this signal, and SIGKILL after the grace
	Ending bool           // each later container may run only for the grace
	Close  bool           // the job's processes have ended: start nothing more
	Retie  bool           // the hold has lost a connection, so the ties may be broken too
	Hold   *holdref.Ref   // see Setup.Hold
	Pause  bool           // sets Setup.Pause
}

// Report is the answer to an [Order].
type Report struct {
	Work     []string // names the containers and execs that may still run
	Pin      string   // names one that cannot be paused
	Unpaused string   // names one whose pause the engine has not confirmed
	Stays    bool     // the engine has confirmed that one runs on after the order to close
	Trouble  string   // why it is unknown whether one has ended
}

// Send gives the relay an order.
func (s *Setup) Send(o Order) (r Report, err error) {
	c, err := net.DialTimeout("unix", s.OrderSocket(), OrderTime)
	if err != nil {
		return r, err
	}
	defer c.Close()
	if !IsOurs(c) {
		return r, errors.New("another user has taken its socket")
	}
	_ = c.SetDeadline(time.Now().Add(OrderTime))
	err = json.NewEncoder(c).Encode(o)
	if err == nil {
		err = Decode(c, &r)
	}
	return r, err
}

// Decode reads one JSON value of a bounded size.
func Decode(from io.Reader, value any) error {
	return json.NewDecoder(io.LimitReader(from, maxMessage)).Decode(value)
}

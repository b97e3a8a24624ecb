// Package docker has what lockersh and its relay, the program lockersh-docker, both know: where the
// engine is, and how the two talk.
//
// Each job has a private directory, with the socket that the job uses as its DOCKER_HOST. An order
// is one connection to a second socket, with a line of JSON in each direction. So lockersh
// and its shepherd can both give orders, and a new relay can replace a killed one.
package docker

import (
	"encoding/json"
	"errors"
	"io"
	"net"
	"path/filepath"
	"syscall"
	"time"
)

const (
	// Program is the relay's file, beside that of lockersh.
	Program = "lockersh-docker"
	// SetupVariable passes a [Setup] to the relay, as JSON.
	SetupVariable = "LOCKER_RELAY_SETUP"
	// OrderTime limits one order. The relay answers from memory, and never waits for the engine.
	OrderTime = 2 * time.Second
	// maxMessage is the largest order or report, in bytes.
	maxMessage = 1 << 20
)

// Setup describes the relay of one job.
type Setup struct {
	Program string // the path of the relay
	Dir     string
	Engine  string // the path of the engine's socket
	Owners  []int  // when these processes have all ended, the relay ends the containers
	Grace   time.Duration
	Pause   bool // at the deadline, containers are paused instead of killed
}

// JobSocket returns the socket that the job uses instead of the engine's.
func (s *Setup) JobSocket() string { return filepath.Join(s.Dir, "docker.sock") }

// OrderSocket returns the socket for orders. It is abstract (unix(7)), because a job may empty its TMPDIR.
func (s *Setup) OrderSocket() string { return "@" + s.Dir }

// An Order can be repeated without harm. The zero Order only asks for a report.
type Order struct {
	Until  time.Duration  // move the deadline forward to this time on CLOCK_BOOTTIME
	End    syscall.Signal // the containers get this signal, and SIGKILL after the grace
	Ending bool           // each later container may run only for the grace
	Close  bool           // the job's processes have ended: start nothing more
}

// Report is the answer to an [Order].
type Report struct {
	Work     []string // names the containers and execs that may still run
	Pin      string   // names one that cannot be paused
	Unpaused string   // names one that is not paused
	Trouble  string   // why the engine does not say whether one has ended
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

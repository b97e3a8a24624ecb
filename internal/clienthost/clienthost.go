// Package clienthost lets a simulation run the real package client on hosts of its own making, and lets
// our own programs keep ties for each other. It is below internal, so that users get no such options.
package clienthost

import (
	"context"
	"net"
	"time"

	"github.com/lockerd/lockerd/internal/tie"
)

// Process is all that a client learns from its kernel.
type Process struct {
	Host, Boot string
	PID        int
	Start      uint64

	Clock func() time.Duration // the time since the boot
	Dial  func(ctx context.Context, server string) (net.Conn, error)
	Ended func(pid int) bool // reports whether it is certain that a process of this host has ended

	// Without DialTie, a Client has no ties. See tie.Config.
	DialTie   func(ctx context.Context, server string) (net.Conn, error)
	NewEstate func() tie.Estate
}

// Package client sets these functions. They cannot name its types, because it imports this package.
var (
	// Options returns the client.Options of a process.
	Options func(*Process) any
	// NewClient returns the *client.Client of a process, for a list of servers.
	NewClient func(p *Process, servers []string) (any, error)
	// Deputize opens the ties of a deputy, to the servers of some client.Options: see tie.Delegate. It waits briefly
	// for the first ones. They are kept until this process ends, unless a node watches it. The result may be nil.
	Deputize func(ctx context.Context, options any, secret tie.Secret) *tie.Keeper
)

// Package clienthost lets a simulation run the real package client on hosts of its own making. It is
// below internal, so that no other module can set client.Config.Simulated.
package clienthost

import (
	"context"
	"net"
	"time"

	"github.com/lockerd/lockerd/internal/conn/tie"
)

// Process is all that a client learns from its kernel.
type Process struct {
	Host, Boot string
	Login      string // the name of its user, or ""
	PID        int
	Start      uint64

	Clock func() time.Duration // the time since the boot
	Dial  func(ctx context.Context, server string) (net.Conn, error)
	Ended func(pid int) bool // reports whether it is certain that a process of this host has ended

	// Without DialTie, a Client has no ties. See tie.Config.
	DialTie        func(ctx context.Context, server string) (net.Conn, error)
	NewInheritance func() tie.Inheritance
	// Sole, if not nil, stands for tie.DeclareSole. It gets the ties that only the end of the process would close.
	Sole func(*tie.Manager)
}

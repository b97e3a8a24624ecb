// Package lockers gives lockersh a part of package client that is no public API: many Lockers that share their
// connections and ties, and withdrawals that carry a failure.
//
// Package client imports this package, so the types of client cannot be named here. Each options is a
// client.Options, and each locker is a *client.Locker.
package lockers

import "github.com/lockerd/lockerd/internal/conn/lineup"

// SetPlace is set by package client. A Locker with these options, a *client.Options, keeps the order of a line.
// It may call Lock only once.
var SetPlace func(options any, place *lineup.Call)

// NewGroup is set by package client. The options name the servers and the process of all Lockers of the group.
var NewGroup func(options any) (Group, error)

// A Group makes Lockers for one process. Any goroutine may call it.
type Group interface {
	// New is like client.New. The Locker may call Lock only once.
	New(options any, id ChooseID) (locker any, err error)
	// Withdraw ends the request with this id, whether it waits, holds or has yet to arrive. It works in the
	// background: see client.Settle.
	Withdraw(options any, id [16]byte) error
}

// ChooseID returns the id of a request that is about to be sent. No other request may have that id. If ties cover
// the request, the id must begin with their key. Otherwise key is nil.
type ChooseID func(key []byte) [16]byte

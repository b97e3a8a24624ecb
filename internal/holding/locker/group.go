package locker

import (
	"context"

	"github.com/lockerd/lockerd/internal/conn/tie"
	"github.com/lockerd/lockerd/transport"
)

// A Group makes Lockers for one process, which share their servers, connections and ties. Any goroutine may call it.
type Group struct{ first *Locker } // first is never locked

// NewGroup reads the configuration. The options name the servers and the process of all Lockers of the group.
func NewGroup(o Options) (*Group, error) {
	l, err := New(o)
	if err != nil {
		return nil, err
	}
	l.shareIdle()
	return &Group{l}, nil
}

// New is like the function [New]. The Locker may call Lock only once.
func (g *Group) New(o Options) (*Locker, error) {
	err := o.setDefaults()
	if err != nil {
		return nil, err
	}
	o.creds = g.first.opts.creds
	return g.Member(o), nil
}

// Options returns the group's options, with their defaults.
func (g *Group) Options() Options { return g.first.opts }

// Member is New for options that come from [Group.Options], and have passed [Options.Validate].
func (g *Group) Member(o Options) *Locker { return g.first.sibling(o) }

// Withdraw ends the request with this id, whether it waits, holds or has yet to arrive. It works in the
// background: see [Settle].
func (g *Group) Withdraw(o Options, id [16]byte) error {
	l, err := g.New(o)
	if err != nil {
		return err
	}
	q := l.newRequest(transport.VerbUnlock)
	q.ID, q.Exit.NotRun = id, true
	l.settle(q)
	return nil
}

// Cluster returns a value that is equal for groups that reach the same servers in the same way.
func (g *Group) Cluster() ClusterKey { return g.first.cluster() }

// UseServersOf takes over the list of servers that another group has read.
func (g *Group) UseServersOf(other *Group) { g.first.relist(other.first.servers.Names()) }

// Settle is the function [Settle] for the Lockers of the group.
func (g *Group) Settle(ctx context.Context) error { return g.first.unsettled.Wait(ctx) }

// Close closes the group's ties and idle connections.
func (g *Group) Close() {
	g.first.ties.Close()
	g.first.closeIdle()
}

// ChooseID returns the id of a request that is about to be sent. No other request may have that id. If ties cover
// the request, the id must begin with their key. Otherwise key is nil.
type ChooseID func(key []byte) [16]byte

// requestID returns the id for a request with these ties. usual is the id of a request without ties.
func (o *Options) requestID(usual [16]byte, tied *tie.Use) [16]byte {
	switch {
	case o.ChooseID != nil && tied != nil:
		return o.ChooseID(tied.ID[:len(tie.Key{})])
	case o.ChooseID != nil:
		return o.ChooseID(nil)
	case tied != nil:
		return tied.ID
	}
	return usual
}

package client

import (
	"github.com/lockerd/lockerd/internal/conn/lockers"
	"github.com/lockerd/lockerd/internal/conn/tie"
	"github.com/lockerd/lockerd/transport"
)

func init() { lockers.NewGroup = newGroup }

// group implements [lockers.Group].
type group struct{ first *Locker }

func newGroup(options any) (lockers.Group, error) {
	l, err := New(options.(Options))
	if err != nil {
		return nil, err
	}
	l.shareIdle()
	return group{l}, nil
}

func (g group) member(o Options) (*Locker, error) {
	err := o.setDefaults()
	if err != nil {
		return nil, err
	}
	o.creds = g.first.opts.creds
	return g.first.sibling(o), nil
}

func (g group) New(options any, id lockers.ChooseID) (any, error) {
	o := options.(Options)
	o.chooseID = id
	return g.member(o)
}

func (g group) Withdraw(options any, id [16]byte) error {
	l, err := g.member(options.(Options))
	if err != nil {
		return err
	}
	q := l.newRequest(transport.VerbUnlock)
	q.ID, q.Exit.NotRun = id, true
	l.settle(q)
	return nil
}

// requestID returns the id for a request with these ties. usual is the id of a request without ties.
func (o *Options) requestID(usual [16]byte, tied *tie.Use) [16]byte {
	switch {
	case o.chooseID != nil && tied != nil:
		return o.chooseID(tied.ID[:len(tie.Key{})])
	case o.chooseID != nil:
		return o.chooseID(nil)
	case tied != nil:
		return tied.ID
	}
	return usual
}

// Package question answers questions about the lock table where the table is. An agent sends a [Question] to the
// leader, and gets the [Answer]. A server answers from its replica, with the same code.
//
// Each answer is that of package view for the whole table, but comes from a part of it. The table's indexes give
// the part for a lock or a host. Other parts take a scan, which runs on a snapshot, so that it delays no grant.
//
// Lock rules belong to the node that the caller has asked. That node puts their effect into [Question.Visibility], and
// the answer neither lists nor counts a hidden claim.
//
// The table has no index by prefix, user or mode, because every grant would pay for it. So these questions scan a
// snapshot, and sort and describe only what they have found. The same holds for the count of a paused prefix, for the
// holds that an executor finds on its own host, and for the list of hosts if rules hide locks from the caller.
package question

import (
	"encoding/json"
	"errors"
	"slices"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/history"
	"github.com/lockerd/lockerd/cluster/internal/orders"
	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/transport"
)

// Topic says what a question is about. Nodes exchange the values, so they never change.
type Topic string

// The comments read "fields of the Question -> fields of the Answer". An empty field selects all.
const (
	Locks     Topic = "locks"      // Lock and Prefix as for view.Select, Host, User -> Locks, with the pauses
	Waiters   Topic = "waiters"    // Names or Prefix, Host, User -> Locks.Waiters, and Claims in the same order
	Drained   Topic = "drained"    // Pause, which is a drain -> Locks.Holds under it
	Pauses    Topic = "pauses"     // -> Pauses
	Stops     Topic = "stops"      // -> Stops
	Effect    Topic = "effect"     // Pause, which need not exist, and Slots for their scope -> Pauses with that one
	Pools     Topic = "pools"      // Lock -> Pools
	PoolUsers Topic = "pool-users" // Lock -> PoolUsers
	Queues    Topic = "queues"     // Prefix -> Queues
	Hosts     Topic = "hosts"      // -> Hosts
	TaskHolds Topic = "task-holds" // Task -> TaskHolds
	Unsorted  Topic = "unsorted"   // -> Table, Outline. Only the server itself may ask.
)

// Question asks for a part of the table, or for sums. Its strings may have any bytes.
type Question struct {
	Topic      Topic
	Visibility access.Visibility `json:"Sight,omitempty"`
	Stale      bool              `json:",omitempty"` // the server's own copy will do

	Lock, Prefix, Host, User string `json:",omitempty"`

	Names []string         `json:",omitempty"`
	Pause schema.Paused    `json:",omitzero"`
	Slots []uint32         `json:",omitempty"`
	Task  orders.HoldQuery `json:",omitzero"`

	remote bool // another node has asked
}

// Answer has the fields that the question's [Topic] names.
type Answer struct {
	// AskForTable replaces a list that would be longer than a snapshot of the table. Only another node gets it.
	AskForTable bool `json:",omitempty"`

	Locks     api.Locks                  `json:",omitzero"`
	Claims    []access.Hold              `json:",omitzero"`
	Pauses    api.Pauses                 `json:",omitzero"`
	Stops     schema.Pauses              `json:",omitzero"`
	Pools     []api.Pool                 `json:",omitzero"`
	PoolUsers []api.PoolUser             `json:",omitzero"`
	Queues    map[string]history.Present `json:",omitzero"` // see history.PresentIn
	Hosts     []api.Host                 `json:",omitzero"`
	TaskHolds []orders.TaskHold          `json:",omitzero"`

	// Table points to the claims of a snapshot, in no order, and lacks Away. The caller selects the few claims that it
	// will describe. Outline makes a complete table of those.
	Table   schema.Table `json:"-"`
	Outline *fsm.Outline `json:"-"`
}

// WithDelays completes the waiters in the answer to q. Only the table itself knows their delays, so this is a step of its
// own, which follows a scan of a snapshot. read calls its argument with the table.
func (a Answer) WithDelays(q Question, read func(func(*fsm.View))) Answer {
	if q.Topic == Locks {
		view.AddDelays(a.Locks.Waiters, read, q.Visibility.Sees)
	}
	return a
}

// Encode returns the question for [Decode].
func (q Question) Encode() []byte { return marshal(q.recoded(transport.ToUTF8)) }

// Decode reads the question of another node.
func Decode(b []byte) (q Question, err error) {
	err = json.Unmarshal(b, &q)
	switch {
	case err != nil:
		return Question{}, err
	case topics[q.Topic] == nil, q.Topic == Unsorted:
		return Question{}, errors.New("the topic of the question is unknown: upgrade the servers")
	case len(q.Visibility) > access.MaxRules || len(q.Names) > schema.MaxLocks || len(q.Slots) > schema.MaxTake:
		return Question{}, errors.New("the question has too many lock rules, names or slots")
	}
	q.remote = true
	return q.recoded(transport.FromUTF8), nil
}

// Encode returns the answer for [DecodeAnswer].
func (a Answer) Encode() []byte { return marshal(a.recoded(transport.ToUTF8)) }

// DecodeAnswer reads the answer of a server.
func DecodeAnswer(b []byte) (a Answer, err error) {
	err = json.Unmarshal(b, &a)
	return a.recoded(transport.FromUTF8), err
}

func marshal(v any) []byte {
	b, err := json.Marshal(v)
	if err != nil {
		panic(err) // these types can always be encoded
	}
	return b
}

// recoded returns a copy with all raw strings converted by f, because JSON carries only UTF-8.
func (q Question) recoded(f coding) Question {
	f.apply(&q.Lock, &q.Prefix, &q.Host, &q.User, &q.Task.Lock, &q.Task.Owner)
	f.pause(&q.Pause)
	q.Names = f.list(q.Names)
	q.Visibility = q.Visibility.Recoded(f)
	return q
}

// recoded is like [Question.recoded]. The types of the API are in UTF-8 already.
func (a Answer) recoded(f coding) Answer {
	a.Stops = changed(a.Stops, f.pause)
	a.TaskHolds = changed(a.TaskHolds, func(h *orders.TaskHold) {
		f.apply(&h.Owner, &h.Host, &h.By, &h.Context, &h.ContextID, &h.PinnedBy, &h.WritesTo)
		h.Locks = f.list(h.Locks)
	})
	if queues := a.Queues; queues != nil {
		a.Queues = make(map[string]history.Present, len(queues))
		for name, p := range queues {
			a.Queues[f(name)] = p
		}
	}
	return a
}

type coding func(string) string

func (f coding) apply(texts ...*string) {
	for _, s := range texts {
		*s = f(*s)
	}
}

func (f coding) pause(p *schema.Paused) { f.apply(&p.Name, &p.By, &p.Reason) }

func (f coding) list(names []string) []string { return changed(names, func(s *string) { f.apply(s) }) }

// changed returns a copy of the list, with change applied to each element.
func changed[S ~[]E, E any](list S, change func(*E)) S {
	list = slices.Clone(list)
	for i := range list {
		change(&list[i])
	}
	return list
}

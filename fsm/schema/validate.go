package schema

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/internal/rules/fact"
	"github.com/lockerd/lockerd/internal/rules/request"
)

// Bounds of what a command, an entry and a result may carry.
const (
	MaxLocks     = request.MaxLocks    // names in a request
	MaxName      = request.MaxName     // bytes of a lock's name
	MaxOwner     = 1024                // bytes of an owner, and of Break.By
	MaxHost      = 256                 // bytes of a host, a boot id, a node's name
	MaxReason    = 1024                // bytes of Result.Reason
	MaxContext   = 4096                // bytes of Suspend.Context, which is a path (PATH_MAX)
	MaxContextID = 64                  // bytes of Suspend.ContextID
	MaxNamed     = 4096                // fences or queue numbers in a ProcessGone or Vouch; nodes in a NodesAway or NodesBack
	MaxProposals = 4096                // proposals in an entry
	MaxCommand   = 96 << 10            // bytes of an encoded command
	MaxEntry     = 64<<10 + MaxCommand // bytes of an encoded entry

	MaxAnswers     = 65_536      // remembered answers of an incarnation
	MaxSessions    = 65_536      // open incarnations
	MaxResultNames = 1024        // entries in Result.Locks, and in Result.Broken
	MaxResultBytes = 64 << 10    // bytes of all entries in one of these two lists
	MaxResultName  = MaxName + 1 // bytes of one entry: a Dismiss names a prefix with a star
)

var (
	errNoLock   = errors.New("no lock is named")
	errFence    = errors.New("no fence is given")
	errNonce    = errors.New("a node needs a nonce to join")
	errNoSlots  = errors.New("slots mode needs a number of slots, 1 or more")
	errSlots    = errors.New("a number of slots is allowed only in slots mode")
	errPID      = errors.New("the process id is negative")
	errNoPID    = errors.New("no process is named")
	errNodeName = errors.New("a node needs a name to join")
	errCommand  = errors.New("not a command")
)

// Validate checks a command by itself, without the table, and returns an error if the command
// is invalid. The error is one line for the user. Nodes validate commands before they propose
// them; the table refuses invalid ones, too.
//
// A command is invalid if the decoder would refuse it. So a bound in a list of fields needs no second check.
func Validate(c Command) error {
	err := ValidateLogged(c)
	if err != nil || !specOf(c).listsFields() {
		return err
	}
	_, _, err = DecodeProposal(AppendProposal(nil, Proposal{Ask: Ask{math.MaxUint64, math.MaxUint64}, Floor: math.MaxUint64, Command: c}))
	if err != nil {
		return fmt.Errorf("the log cannot store this request: %w", err)
	}
	return nil
}

// ValidateLogged is Validate for a command from the log.
func ValidateLogged(c Command) error {
	s := specOf(c)
	if s == nil {
		return errCommand
	}
	return s.validate(c)
}

func (c Release) validate() error {
	if c.Exit == ExitLeft || c.Exit > maxExit {
		return errors.New("the exit status is above 255")
	}
	return cmp.Or(wire.CheckText("owner", c.Owner, MaxOwner), checkNames(c.Locks))
}

func (c Break) validate() error {
	if c.Now && c.Wary {
		return errors.New("a break cannot be both immediate and wary")
	}
	return cmp.Or(wire.CheckText("user name", c.By, MaxOwner), checkNames(c.Locks))
}

func (c ProcessGone) validate() error {
	if len(c.Fences) > MaxNamed || len(c.QueueNumbers) > MaxNamed {
		return fmt.Errorf("more than %d holds or waits of one process", MaxNamed)
	}
	if c.Process.Host == "" || c.Process.PID == 0 {
		return errNoPID
	}
	return checkProcess(c.Process)
}

func (c Renew) validate() error {
	if c.Fence == 0 {
		return errFence
	}
	return cmp.Or(wire.CheckText("owner", c.Owner, MaxOwner), wire.CheckText("list of processes", c.PinnedBy, MaxKeptBy),
		wire.CheckText("kind of pin", string(c.PinKind), fact.MaxKind))
}

func (c NodeJoin) validate() error {
	switch {
	case c.Name == "":
		return errNodeName
	case c.Nonce == [16]byte{}:
		return errNonce
	}
	return wire.CheckText("node name", c.Name, MaxHost)
}

func (c Vouch) validate() error {
	if len(c.Fences) > MaxNamed {
		return fmt.Errorf("more than %d holds", MaxNamed)
	}
	return nil
}

func (c Reclaim) validate() error { return Unpause(c).validate() }

func (c Reserve) validate() error { return c.Ticket.validate() }

func (c NodesAway) validate() error { return checkNodes(c.Nodes) }

func (c NodesBack) validate() error { return checkNodes(c.Nodes) }

func checkNodes(nodes []Incarnation) error {
	if len(nodes) > MaxNamed {
		return fmt.Errorf("more than %d nodes", MaxNamed)
	}
	return nil
}

// Validate does the same for an Acquire as the function [Validate].
func (a Acquire) Validate() error {
	switch {
	case len(a.Locks) == 0:
		return errNoLock
	case len(a.Ancestors) > MaxAncestors:
		return fmt.Errorf("%d ancestors are named; at most %d are allowed", len(a.Ancestors), MaxAncestors)
	case a.Choice > All:
		return fmt.Errorf("choice %d is not known", a.Choice)
	case a.Mode > Slots:
		return fmt.Errorf("mode %d is not known", a.Mode)
	case a.Mode == Slots && a.Slots == 0 && a.Wants().Take == 0:
		return errNoSlots
	case a.Mode != Slots && a.Slots != 0:
		return errSlots
	case !a.Ages() && a.Age != 0:
		return errors.New("an age is allowed only in a request to run once, or to drop older ones")
	case a.Wants().Ticket.Inner() && !a.Divides(), a.Guests && a.Wants().Ticket == Ticket{}:
		return errNoTicket
	case (a.Wants().OwnSeal != Seal{}) != (a.Guests && a.Divides()), a.Guests && a.Wants().Ticket.Inner():
		return errors.New("a part that admits guests needs a ticket and a new secret, and no other request can have both")
	}
	return cmp.Or(checkNames(a.Locks), wire.CheckText("owner", a.Owner, MaxOwner), wire.CheckText("user name", a.User, MaxOwner), checkProcess(a.Process), a.rules().Check(),
		wire.CheckText("command", a.Command, MaxProgram), a.Call.validate(), wire.CheckText("reason", a.Wants().Reason, MaxHoldReason))
}

func checkNames(names []string) error {
	if len(names) > MaxLocks {
		return fmt.Errorf("%d locks are named; at most %d are allowed", len(names), MaxLocks)
	}
	for i, name := range names {
		if err := CheckName(name); err != nil {
			return err
		}
		if slices.Contains(names[:i], name) {
			return fmt.Errorf("lock %s is named twice", wire.Brief(name))
		}
	}
	return nil
}

// CheckName returns an error if a lock cannot have this name.
func CheckName(name string) error {
	switch {
	case name == "":
		return errors.New("a lock's name is empty")
	case len(name) > MaxName:
		return fmt.Errorf("lock name %s is %d bytes long; at most %d are allowed", wire.Brief(name), len(name), MaxName)
	}
	for i := range len(name) {
		if name[i] <= ' ' || name[i] == 0x7f {
			return fmt.Errorf("lock name %s has white space or control characters", wire.Brief(name))
		}
	}
	return nil
}

func checkProcess(p Process) error {
	if p.PID < 0 {
		return errPID
	}
	return cmp.Or(wire.CheckText("host name", p.Host, MaxHost), wire.CheckText("boot id", p.Boot, MaxHost))
}

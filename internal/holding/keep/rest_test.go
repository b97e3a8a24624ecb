package keep

import (
	"testing"

	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/rules/fact"
)

// endedCommand has left one process behind.
type endedCommand struct {
	Processes
	status   int
	cutShort bool
}

func (endedCommand) Running() []string { return []string{"sleep (7)"} }

func (c endedCommand) CommandEnd() (status int, ended, cutShort bool) {
	return c.status, true, c.cutShort
}

func TestOnlyASuccessLeavesItsJobToOtherProcesses(t *testing.T) {
	const accepted = 3
	terms := holder.Terms{WaitAll: true, Success: holder.Statuses{1 << accepted}}
	for command, want := range map[endedCommand]fact.Kept{
		{status: 0}:        fact.KeptIntended,
		{status: accepted}: fact.KeptIntended,
		{status: 1}:        fact.KeptLeftovers,
		{cutShort: true}:   fact.KeptKilled,
	} {
		got := Job{Processes: command, terms: newPresentTerms(terms)}.rest().kind
		if got != want {
			t.Errorf("%+v: the hold is kept for %q, want %q", command, got, want)
		}
	}
}

func TestWorkThatWasLeftUnaskedReachesTheAlarm(t *testing.T) {
	for _, command := range []endedCommand{{status: 0}, {status: 1}} {
		got := Job{Processes: command, terms: newPresentTerms(holder.Terms{WaitSession: true})}.rest().kind
		if got != fact.KeptCutShort {
			t.Errorf("%+v: the hold is kept for %q", command, got)
		}
	}
}

// leftContainer is the relay of a job whose container still runs.
type leftContainer struct{ Containers }

func (leftContainer) Order(RelayOrder) (holder.RelayReport, error) {
	return holder.RelayReport{Containers: holder.Containers{Running: []string{"container db"}}}, nil
}

func TestContainerThatWasLeftUnaskedReachesTheAlarm(t *testing.T) {
	for want, terms := range map[fact.Kept]holder.Terms{fact.KeptCutShort: {WaitSession: true}, fact.KeptIntended: {WaitAll: true}} {
		got := Job{Processes: endedCommand{}, Containers: leftContainer{}, terms: newPresentTerms(terms)}.rest().kind
		if got != want {
			t.Errorf("the hold is kept for %q, want %q", got, want)
		}
	}
}

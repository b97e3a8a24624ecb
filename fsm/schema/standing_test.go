package schema

import (
	"reflect"
	"slices"
	"strings"
	"testing"
)

func TestEachFieldOfAHoldIsClassified(t *testing.T) {
	for typ, fields := range map[reflect.Type]struct{ judged, irrelevant string }{
		reflect.TypeFor[Hold](): {
			"Limit Lease Granted Renewed Process Contact Autounlock Suspended Run Notice Ending trouble Failover Pin Command Detail Call",
			"Fence Ask Owner ID Locks Slots Mode Attached Resumed Began Waited",
		},
		reflect.TypeFor[Detail](): {
			"Pass Reserved Guests Awaited ReturnBy Unsure Tied Child Stranded Job",
			"Numbers Reason Replace Part Exit Amounts Takes HadTies ImpliedName Anchors Continues Repeats Outside OutsideTurn " +
				"SavedFailover SavedNotice OwnSeal User proof PreemptAfter Priority Movable Ripe MayStay StartedOver Alternatives Checkpoint CheckpointTurn " +
				"Warning WarningTurn WarningKind Intruder", // the list of jobs has these as warnings
		},
		reflect.TypeFor[trouble]():    {"orphaned keptBy stated restDue", "due pinnedBy goneAt attachSent"}, // goneAt comes with Unsure
		reflect.TypeFor[Ending]():     {"Cause At Outlived", "By Wary"},
		reflect.TypeFor[Pin]():        {"Pinned", "Turn"},
		reflect.TypeFor[Suspension](): {"", "By At Context ContextID Job Ended"},
		reflect.TypeFor[Host]():       {"Origin State", "Heard Note Node Alias Below Computer Cloned"},
	} {
		listed := strings.Fields(fields.judged + " " + fields.irrelevant)
		for field := range typ.Fields() {
			if !slices.Contains(listed, field.Name) {
				t.Errorf("can %s.%s keep a lock whose job is over? If so, judge it in Hold.Standing, and add a sample. Then list it here", typ.Name(), field.Name)
			}
		}
	}
}

func TestOnlyListedStandingsNeedNobody(t *testing.T) {
	for s := range Standing(standings + 1) {
		well := slices.Contains([]Standing{StandingWatched, StandingRenewed, StandingReserved, StandingEnding, StandingFailingOver}, s)
		fine := well || s == StandingUnproven || s == StandingLimited
		mayBeIntended := s == StandingStopped || s == StandingFlushing
		if s.Well() != well || s.NeedsPerson(true) == fine || s.NeedsPerson(false) == (fine || mayBeIntended) {
			t.Errorf("%v: well is %v; it needs a person: %v, and with a waiter: %v", s, s.Well(), s.NeedsPerson(false), s.NeedsPerson(true))
		}
	}
}

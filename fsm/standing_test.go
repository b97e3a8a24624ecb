package fsm

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/rules/fact"
)

const (
	sampleNotice, sampleFailover = 1000, 5000
	afterAll                     = 100_000
)

// traits turn the watched hold of a running job into a sample.
var traits = map[string]func(h *Hold, host *Host){
	"library":     func(h *Hold, _ *Host) { h.Command = "" },
	"named":       func(h *Hold, _ *Host) { h.Call.Name = "nightly" },
	"scheduled":   func(h *Hold, _ *Host) { h.Run = new(Start) },
	"reports":     func(h *Hold, _ *Host) { h.Detail.Job.Reports = true },
	"loose":       func(h *Hold, _ *Host) { h.Autounlock = false },
	"no-pid":      func(h *Hold, _ *Host) { h.Process.PID = 0 },
	"limit":       func(h *Hold, _ *Host) { h.Limit = 2 * afterAll },
	"lease":       func(h *Hold, _ *Host) { h.Lease = sampleFailover },
	"failover":    func(h *Hold, _ *Host) { h.Failover = sampleFailover },
	"pinned":      func(h *Hold, _ *Host) { h.Failover, h.Pin.Pinned = sampleFailover, true },
	"patient":     func(h *Hold, _ *Host) { h.Failover = 2 * afterAll },
	"renewed":     func(h *Hold, _ *Host) { h.Renewed = afterAll },
	"tied":        func(h *Hold, _ *Host) { h.Detail.Tied = true },
	"hung-up":     func(h *Hold, _ *Host) { h.setReturnBy(2 * afterAll) },
	"outlived":    func(h *Hold, _ *Host) { h.Ending.Wary, h.Ending.Outlived = true, true },
	"orphaned":    func(h *Hold, _ *Host) { h.setOrphaned(new(Millis(0))) },
	"unsure":      func(h *Hold, _ *Host) { h.setUnsure("cannot tell") },
	"stranded":    func(h *Hold, _ *Host) { h.strand(0) },
	"child":       func(h *Hold, _ *Host) { h.setChild(true) },
	"leftovers":   func(h *Hold, _ *Host) { h.setKeptBy("flash (7)") },
	"cut-short":   func(h *Hold, _ *Host) { h.setKept(fact.KeptCutShort, "flash (7)"); h.noteCutShort(0) },
	"writes":      func(h *Hold, _ *Host) { h.setKept(fact.KeptWrites, "the filer") },
	"suspended":   func(h *Hold, _ *Host) { h.Suspended = new(Suspension) },
	"reserved":    func(h *Hold, _ *Host) { h.Detail.Reserved = true },
	"awaited":     func(h *Hold, _ *Host) { h.Detail.Awaited = true },
	"guest":       func(h *Hold, _ *Host) { h.Detail.Pass = Pass{Fence: 1, Seal: Seal{1}} },
	"new-contact": func(h *Hold, _ *Host) { h.Contact = contacts },
	"new-state":   func(_ *Hold, host *Host) { host.State = 99 },
}

// samples name their traits, a HostState, a Contact and the Cause of an ending. Their time is 0 or afterAll.
var samples = []struct {
	traits       string
	first, later Standing
}{
	{"HostConnected", StandingWatched, StandingWatched},
	{"HostPolled", StandingWatched, StandingWatched},
	{"HostUnwatched", StandingUnproven, StandingUnproven},
	{"HostUnwatched tied", StandingWatched, StandingWatched},
	{"HostUnwatched limit", StandingUnproven, StandingUnproven},
	{"HostUnwatched child", StandingUnconfirmed, StandingUnconfirmed},
	{"HostUnwatched child tied", StandingWatched, StandingWatched},
	{"HostUnwatched pinned", StandingRenewed, StandingUnconfirmed},
	{"HostUnwatched pinned renewed", StandingRenewed, StandingRenewed},
	{"HostUnwatched lease", StandingRenewed, StandingRenewed},
	{"HostSilent", StandingSilent, StandingSilent},
	{"HostSilent library tied", StandingSilent, StandingSilent},
	{"HostSilent pinned", StandingSilent, StandingSilent},
	{"HostSilent failover", StandingFailingOver, StandingOverdue},
	{"HostSilent failover library", StandingFailingOver, StandingFailingOver},
	{"HostSilent failover library named", StandingFailingOver, StandingOverdue},
	{"HostSilent failover library scheduled", StandingFailingOver, StandingOverdue},
	{"HostSilent failover library reports", StandingFailingOver, StandingOverdue},
	{"HostSilent reserved", StandingReserved, StandingReserved},
	{"new-state", StandingSilent, StandingSilent},

	{"failover ContactFresh", StandingRenewed, StandingRenewed},
	{"failover ContactWatched", StandingStopped, StandingStopped},
	{"failover ContactLate", StandingFailingOver, StandingOverdue},
	{"failover ContactUnwanted", StandingFailingOver, StandingOverdue},
	{"failover ContactWanted", StandingFailingOver, StandingOverdue},
	{"failover ContactForfeit", StandingFailingOver, StandingOverdue},
	{"failover library new-contact", StandingOverdue, StandingOverdue},

	{"loose", StandingUnproven, StandingUnproven},
	{"no-pid", StandingUnproven, StandingUnproven},
	{"loose limit", StandingLimited, StandingLimited},
	{"loose pinned", StandingRenewed, StandingUnconfirmed},
	{"pinned", StandingWatched, StandingWatched},
	{"leftovers", StandingWatched, StandingWatched},
	{"cut-short", StandingWatched, StandingCutShort},
	{"cut-short failover", StandingRenewed, StandingCutShort},
	{"cut-short HostUnwatched", StandingUnproven, StandingCutShort},
	{"cut-short HostSilent", StandingSilent, StandingSilent},
	{"cut-short CauseBroken", StandingEnding, StandingLate},
	{"writes", StandingFlushing, StandingFlushing},
	{"writes pinned", StandingRenewed, StandingUnconfirmed},
	{"writes pinned renewed", StandingRenewed, StandingRenewed},
	{"hung-up HostUnwatched", StandingEnding, StandingEnding},
	{"hung-up HostSilent library named", StandingEnding, StandingEnding},
	{"hung-up failover ContactLate", StandingEnding, StandingEnding},
	{"orphaned HostSilent", StandingEnding, StandingEnding},
	{"orphaned", StandingEnding, StandingEnding},
	{"unsure", StandingUnsure, StandingUnsure},
	{"unsure failover", StandingFailingOver, StandingFailingOver},
	{"failover stranded", StandingStranded, StandingStranded},
	{"lease stranded", StandingFailingOver, StandingFailingOver},
	{"suspended", StandingSuspended, StandingSuspended},

	{"CauseBroken", StandingEnding, StandingLate},
	{"CauseBroken HostSilent", StandingEnding, StandingLate},
	{"CauseBroken outlived", StandingWatched, StandingLate},
	{"CauseBroken outlived HostSilent", StandingSilent, StandingLate},
	{"CauseBroken awaited guest", StandingWatched, StandingLate},
	{"CauseLimit", StandingEnding, StandingLate},
	{"CauseLimit HostSilent failover patient", StandingEnding, StandingEnding},
	{"CauseLimit HostSilent pinned patient", StandingEnding, StandingLate},
	{"CauseLimit reserved", StandingReserved, StandingReserved},
	{"CauseUnreserved", StandingEnding, StandingLate},
	{"CauseReplaced failover renewed", StandingEnding, StandingLate},
	{"CauseReplaced awaited", StandingWatched, StandingLate},
	{"CauseReplaced awaited stranded", StandingStranded, StandingLate},
	{"CauseDrained", StandingWatched, StandingWatched},
	{"CauseDrained writes pinned renewed", StandingRenewed, StandingRenewed},
	{"CauseDrained HostUnwatched", StandingUnproven, StandingUnconfirmed},
	{"CausePreempted loose", StandingUnproven, StandingUnconfirmed},
	{"CauseDrained HostSilent", StandingSilent, StandingSilent},
	{"CausePreempted leftovers", StandingWatched, StandingLate},
}

// endsAtOnce has the causes that only a lingering hold can be ending with. Its guests are judged in its place.
const endsAtOnce = "CauseNone CauseOwner CauseLease CauseProcessGone CauseUndelivered CauseNodeGone CauseOrder CauseResumed " +
	"CauseSkipped CauseFailover CauseUnfit CauseCancelled"

// constantsOf lists the constants of an enumeration from the source, in the order of their values.
func constantsOf(t *testing.T, typeName string) (names []string) {
	files, _ := filepath.Glob("[^.]*.go")
	for _, name := range slices.DeleteFunc(files, func(name string) bool { return strings.HasSuffix(name, "_test.go") }) {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for _, decl := range file.Decls {
			block, ok := decl.(*ast.GenDecl)
			if !ok || block.Tok != token.CONST {
				continue
			}
			hasType := false
			for _, spec := range block.Specs {
				v := spec.(*ast.ValueSpec)
				if v.Values != nil {
					hasType = fmt.Sprint(v.Type) == typeName
				}
				if hasType {
					names = append(names, v.Names[0].Name)
				}
			}
		}
	}
	if len(names) == 0 {
		t.Fatalf("found no constants of %s", typeName)
	}
	return names
}

func TestStandingsOfHolds(t *testing.T) {
	states, contactNames, causes := constantsOf(t, "HostState"), constantsOf(t, "Contact"), constantsOf(t, "Cause")
	used, reached := strings.Fields(endsAtOnce), make(map[Standing]bool)
	for _, c := range samples {
		h := &Hold{Process: Process{Host: "h", PID: 1}, Autounlock: true, Command: "work", Notice: sampleNotice, Detail: new(Detail)}
		host := &Host{Origin: h.Process.Origin()}
		for name := range strings.FieldsSeq(c.traits) {
			used = append(used, name)
			switch {
			case slices.Contains(states, name):
				host.State = HostState(slices.Index(states, name))
			case slices.Contains(contactNames, name):
				h.Contact = Contact(slices.Index(contactNames, name))
			case slices.Contains(causes, name):
				h.Ending = &Ending{Cause: Cause(slices.Index(causes, name))}
			default:
				traits[name](h, host)
			}
		}
		first, later := h.Standing(Hosts{host}, 0), h.Standing(Hosts{host}, afterAll)
		if first != c.first || later != c.later {
			t.Errorf("%s: got %v and later %v, want %v and %v", c.traits, first, later, c.first, c.later)
		}
		reached[first], reached[later] = true, true
	}
	for _, name := range slices.Concat(states, contactNames, causes) {
		if !slices.Contains(used, name) {
			t.Errorf("decide in Hold.Standing whether a hold with %s is fine, and add a sample", name)
		}
	}
	for s := range Standing(len(constantsOf(t, "Standing"))) {
		if !reached[s] || s.String() == "unknown" {
			t.Errorf("standing %d has no sample, or no word", s)
		}
	}
}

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

// tableToReview has n holds. Nothing watches those for which loose is true.
func tableToReview(n int, loose func(i int) bool) *Machine {
	m := New()
	m.format = LatestFormat
	for i := range n {
		p := Process{Host: fmt.Sprint("host", i%1000), PID: int32(i + 1)}
		apply(m, Acquire{Owner: "ann", Locks: []string{fmt.Sprint("lock", i)}, Process: p, Autounlock: !loose(i)})
	}
	return m
}

// reviewAll returns all holds that are not well.
func reviewAll(view func(func(*Machine)), now Millis) []Finding {
	return review(view, now, func(*Hold, Standing, Hosts) bool { return true })
}

func TestReviewReadsShortPieces(t *testing.T) {
	const n = 10 * reviewPiece
	m := tableToReview(n, func(int) bool { return true })
	pieces := 0
	found := reviewAll(func(f func(*Machine)) {
		f(m)
		// The next hold becomes watched. The review still finds it if it has read beyond its piece.
		c := m.holds.claims[max(0, n-pieces*reviewPiece-1)]
		h := *c.hold
		h.Autounlock = true
		m.replaceHold(c, &h)
		pieces++
	}, 0)
	if len(found) != n-10 {
		t.Errorf("found %d of %d holds in %d pieces; want all but the first of each of 10 pieces", len(found), n, pieces-1)
	}
}

func TestReviewMissesNoHoldWhileOthersComeAndGo(t *testing.T) {
	const n = 8 * reviewPiece
	m := tableToReview(n, func(i int) bool { return i%2 == 1 })
	var want []Fence
	var others []*Hold
	for _, h := range m.Snapshot().Holds() {
		if h.Standing(m.records, m.now).Well() {
			others = append(others, h)
		} else {
			want = append(want, h.Fence)
		}
	}
	slices.Sort(want)
	var got []Fence
	for _, f := range reviewAll(func(f func(*Machine)) {
		f(m)
		for _, h := range others[:100] {
			apply(m, Release{Fence: h.Fence})
		}
		apply(m, Acquire{Owner: "bob", Locks: others[0].Locks, Process: others[0].Process, Autounlock: true})
		others = others[100:]
	}, 0) {
		got = append(got, f.Hold.Fence)
	}
	if len(want) != n/2 || !slices.Equal(got, want) {
		t.Errorf("found %d holds, want each of %d once", len(got), len(want))
	}
}

// A grant waits for at most one piece.
func BenchmarkReview(b *testing.B) {
	for _, state := range []HostState{HostConnected, HostSilent} {
		b.Run(state.String(), func(b *testing.B) {
			m := tableToReview(100_000, func(int) bool { return false })
			for _, u := range m.Origins() {
				apply(m, NoteHosts{Set: []Host{{Origin: u.Origin, State: state}}})
			}
			var held time.Duration
			pieces := 0
			for b.Loop() {
				reviewAll(func(f func(*Machine)) {
					began := time.Now()
					f(m)
					held, pieces = held+time.Since(began), pieces+1
				}, 0)
			}
			b.ReportMetric(float64(held.Nanoseconds())/float64(pieces), "ns/piece")
		})
	}
}

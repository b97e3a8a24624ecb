package fsm

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/fact"
)

const (
	sampleNotice, sampleFailover = 1000, 5000
	afterAll                     = 100_000
)

// traits turn the watched hold of a running job into a sample.
var traits = map[string]func(h *schema.Hold, host *schema.Host){
	"library":     func(h *schema.Hold, _ *schema.Host) { h.Command = "" },
	"named":       func(h *schema.Hold, _ *schema.Host) { h.Call.Name = "nightly" },
	"scheduled":   func(h *schema.Hold, _ *schema.Host) { h.Run = new(schema.Start) },
	"reports":     func(h *schema.Hold, _ *schema.Host) { h.Detail.Job.Reports = true },
	"loose":       func(h *schema.Hold, _ *schema.Host) { h.Autounlock = false },
	"no-pid":      func(h *schema.Hold, _ *schema.Host) { h.Process.PID = 0 },
	"limit":       func(h *schema.Hold, _ *schema.Host) { h.Limit = 2 * afterAll },
	"lease":       func(h *schema.Hold, _ *schema.Host) { h.Lease = sampleFailover },
	"failover":    func(h *schema.Hold, _ *schema.Host) { h.Failover = sampleFailover },
	"pinned":      func(h *schema.Hold, _ *schema.Host) { h.Failover, h.Pin.Pinned = sampleFailover, true },
	"patient":     func(h *schema.Hold, _ *schema.Host) { h.Failover = 2 * afterAll },
	"renewed":     func(h *schema.Hold, _ *schema.Host) { h.Renewed = afterAll },
	"tied":        func(h *schema.Hold, _ *schema.Host) { h.Detail.Tied = true },
	"hung-up":     func(h *schema.Hold, _ *schema.Host) { setReturnBy(h, 2*afterAll) },
	"wary":        func(h *schema.Hold, _ *schema.Host) { h.Ending.Wary = true },
	"outlived":    func(h *schema.Hold, _ *schema.Host) { h.Ending.Wary, h.Ending.Outlived = true, true },
	"orphaned":    func(h *schema.Hold, _ *schema.Host) { h.SetOrphaned(new(schema.Millis(0))) },
	"unsure":      func(h *schema.Hold, _ *schema.Host) { setUnsure(h, "cannot tell") },
	"stranded":    func(h *schema.Hold, _ *schema.Host) { strand(h, 0) },
	"child":       func(h *schema.Hold, _ *schema.Host) { setChild(h, true) },
	"leftovers":   func(h *schema.Hold, _ *schema.Host) { h.SetKeptBy("flash (7)") },
	"cut-short":   func(h *schema.Hold, _ *schema.Host) { setKept(h, fact.KeptCutShort, "flash (7)"); h.NoteCutShort(0) },
	"writes":      func(h *schema.Hold, _ *schema.Host) { setKept(h, fact.KeptWrites, "the filer") },
	"suspended":   func(h *schema.Hold, _ *schema.Host) { h.Suspended = new(schema.Suspension) },
	"reserved":    func(h *schema.Hold, _ *schema.Host) { h.Detail.Reserved = true },
	"awaited":     func(h *schema.Hold, _ *schema.Host) { h.Detail.Awaited = true },
	"guest":       func(h *schema.Hold, _ *schema.Host) { h.Detail.Ticket = schema.Ticket{Fence: 1, Seal: schema.Seal{1}} },
	"new-contact": func(h *schema.Hold, _ *schema.Host) { h.Contact = schema.Contacts },
	"new-state":   func(_ *schema.Hold, host *schema.Host) { host.State = 99 },
}

// samples name their traits, a HostState, a Contact and the Cause of an ending. Their time is 0 or afterAll.
var samples = []struct {
	traits       string
	first, later schema.Standing
}{
	{"HostConnected", schema.StandingWatched, schema.StandingWatched},
	{"HostPolled", schema.StandingWatched, schema.StandingWatched},
	{"HostUnwatched", schema.StandingUnproven, schema.StandingUnproven},
	{"HostUnwatched tied", schema.StandingWatched, schema.StandingWatched},
	{"HostUnwatched limit", schema.StandingUnproven, schema.StandingUnproven},
	{"HostUnwatched child", schema.StandingUnconfirmed, schema.StandingUnconfirmed},
	{"HostUnwatched child tied", schema.StandingWatched, schema.StandingWatched},
	{"HostUnwatched pinned", schema.StandingRenewed, schema.StandingUnconfirmed},
	{"HostUnwatched pinned renewed", schema.StandingRenewed, schema.StandingRenewed},
	{"HostUnwatched lease", schema.StandingRenewed, schema.StandingRenewed},
	{"HostSilent", schema.StandingSilent, schema.StandingSilent},
	{"HostSilent library tied", schema.StandingSilent, schema.StandingSilent},
	{"HostSilent pinned", schema.StandingSilent, schema.StandingSilent},
	{"HostSilent failover", schema.StandingFailingOver, schema.StandingOverdue},
	{"HostSilent failover library", schema.StandingFailingOver, schema.StandingFailingOver},
	{"HostSilent failover library named", schema.StandingFailingOver, schema.StandingOverdue},
	{"HostSilent failover library scheduled", schema.StandingFailingOver, schema.StandingOverdue},
	{"HostSilent failover library reports", schema.StandingFailingOver, schema.StandingOverdue},
	{"HostSilent reserved", schema.StandingReserved, schema.StandingReserved},
	{"new-state", schema.StandingSilent, schema.StandingSilent},

	{"failover ContactFresh", schema.StandingRenewed, schema.StandingRenewed},
	{"failover ContactWatched", schema.StandingStopped, schema.StandingStopped},
	{"failover ContactLate", schema.StandingFailingOver, schema.StandingOverdue},
	{"failover ContactUnwanted", schema.StandingFailingOver, schema.StandingOverdue},
	{"failover ContactWanted", schema.StandingFailingOver, schema.StandingOverdue},
	{"failover ContactForfeit", schema.StandingFailingOver, schema.StandingOverdue},
	{"failover library new-contact", schema.StandingOverdue, schema.StandingOverdue},

	{"loose", schema.StandingUnproven, schema.StandingUnproven},
	{"no-pid", schema.StandingUnproven, schema.StandingUnproven},
	{"loose limit", schema.StandingLimited, schema.StandingLimited},
	{"loose pinned", schema.StandingRenewed, schema.StandingUnconfirmed},
	{"pinned", schema.StandingWatched, schema.StandingWatched},
	{"leftovers", schema.StandingWatched, schema.StandingWatched},
	{"cut-short", schema.StandingWatched, schema.StandingCutShort},
	{"cut-short failover", schema.StandingRenewed, schema.StandingCutShort},
	{"cut-short HostUnwatched", schema.StandingUnproven, schema.StandingCutShort},
	{"cut-short HostSilent", schema.StandingSilent, schema.StandingSilent},
	{"cut-short CauseBroken", schema.StandingEnding, schema.StandingLate},
	{"writes", schema.StandingFlushing, schema.StandingFlushing},
	{"writes pinned", schema.StandingRenewed, schema.StandingUnconfirmed},
	{"writes pinned renewed", schema.StandingRenewed, schema.StandingRenewed},
	{"hung-up HostUnwatched", schema.StandingEnding, schema.StandingEnding},
	{"hung-up HostSilent library named", schema.StandingEnding, schema.StandingEnding},
	{"hung-up failover ContactLate", schema.StandingEnding, schema.StandingEnding},
	{"orphaned HostSilent", schema.StandingEnding, schema.StandingEnding},
	{"orphaned", schema.StandingEnding, schema.StandingEnding},
	{"unsure", schema.StandingUnsure, schema.StandingUnsure},
	{"unsure failover", schema.StandingFailingOver, schema.StandingFailingOver},
	{"failover stranded", schema.StandingStranded, schema.StandingStranded},
	{"lease stranded", schema.StandingFailingOver, schema.StandingFailingOver},
	{"suspended", schema.StandingSuspended, schema.StandingSuspended},

	{"CauseBroken", schema.StandingEnding, schema.StandingLate},
	{"CauseBroken HostSilent", schema.StandingEnding, schema.StandingLate},
	{"CauseBroken wary HostSilent", schema.StandingSilent, schema.StandingLate},
	{"CauseBroken outlived", schema.StandingWatched, schema.StandingLate},
	{"CauseBroken outlived HostSilent", schema.StandingSilent, schema.StandingLate},
	{"CauseBroken awaited guest", schema.StandingWatched, schema.StandingLate},
	{"CauseLimit", schema.StandingEnding, schema.StandingLate},
	{"CauseLimit HostSilent failover patient", schema.StandingEnding, schema.StandingEnding},
	{"CauseLimit HostSilent pinned patient", schema.StandingEnding, schema.StandingLate},
	{"CauseLimit reserved", schema.StandingReserved, schema.StandingReserved},
	{"CauseUnreserved", schema.StandingEnding, schema.StandingLate},
	{"CauseReplaced failover renewed", schema.StandingEnding, schema.StandingLate},
	{"CauseReplaced awaited", schema.StandingWatched, schema.StandingLate},
	{"CauseReplaced awaited stranded", schema.StandingStranded, schema.StandingLate},
	{"CauseDrained", schema.StandingWatched, schema.StandingWatched},
	{"CauseDrained writes pinned renewed", schema.StandingRenewed, schema.StandingRenewed},
	{"CauseDrained HostUnwatched", schema.StandingUnproven, schema.StandingUnconfirmed},
	{"CausePreempted loose", schema.StandingUnproven, schema.StandingUnconfirmed},
	{"CauseDrained HostSilent", schema.StandingSilent, schema.StandingSilent},
	{"CausePreempted leftovers", schema.StandingWatched, schema.StandingLate},
}

// endsAtOnce has the causes that only a lingering hold can be ending with. Its guests are judged in its place.
const endsAtOnce = "CauseNone CauseOwner CauseLease CauseProcessGone CauseUndelivered CauseNodeGone CauseOrder CauseResumed " +
	"CauseSkipped CauseFailover CauseUnfit CauseCancelled"

// constantsOf lists the constants of an enumeration from the source, in the order of their values.
func constantsOf(t *testing.T, typeName string) (names []string) {
	files, _ := filepath.Glob("schema/[^.]*.go")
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
	used, reached := strings.Fields(endsAtOnce), make(map[schema.Standing]bool)
	for _, c := range samples {
		h := &schema.Hold{Process: schema.Process{Host: "h", PID: 1}, Autounlock: true, Command: "work", Notice: sampleNotice, Detail: new(schema.Detail)}
		host := &schema.Host{Origin: h.Process.Origin()}
		for name := range strings.FieldsSeq(c.traits) {
			used = append(used, name)
			switch {
			case slices.Contains(states, name):
				host.State = schema.HostState(slices.Index(states, name))
			case slices.Contains(contactNames, name):
				h.Contact = schema.Contact(slices.Index(contactNames, name))
			case slices.Contains(causes, name):
				h.Ending = &schema.Ending{Cause: schema.Cause(slices.Index(causes, name))}
			default:
				traits[name](h, host)
			}
		}
		first, later := h.Standing(schema.Hosts{host}, 0), h.Standing(schema.Hosts{host}, afterAll)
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
	for s := range schema.Standing(len(constantsOf(t, "Standing"))) {
		if !reached[s] || s.String() == "unknown" {
			t.Errorf("standing %d has no sample, or no word", s)
		}
	}
}

// tableToReview has n holds. Nothing watches those for which loose is true.
func tableToReview(n int, loose func(i int) bool) *Machine {
	m := New()
	m.format = schema.LatestFormat
	for i := range n {
		p := schema.Process{Host: fmt.Sprint("host", i%1000), PID: int32(i + 1)}
		apply(m, schema.Acquire{Owner: "ann", Locks: []string{fmt.Sprint("lock", i)}, Process: p, Autounlock: !loose(i)})
	}
	return m
}

// reviewAll returns all holds that are not well.
func reviewAll(view func(func(*View)), now schema.Millis) []schema.Finding {
	return review(view, now, func(*schema.Hold, schema.Standing, schema.Hosts) bool { return true })
}

func TestReviewReadsShortPieces(t *testing.T) {
	const n = 10 * reviewPiece
	m := tableToReview(n, func(int) bool { return true })
	pieces := 0
	found := reviewAll(func(f func(*View)) {
		f(&m.View)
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
	var want []schema.Fence
	var others []*schema.Hold
	for _, h := range m.Snapshot().Holds() {
		if h.Standing(m.records, m.now).Well() {
			others = append(others, h)
		} else {
			want = append(want, h.Fence)
		}
	}
	slices.Sort(want)
	var got []schema.Fence
	for _, f := range reviewAll(func(f func(*View)) {
		f(&m.View)
		for _, h := range others[:100] {
			apply(m, schema.Release{Fence: h.Fence})
		}
		apply(m, schema.Acquire{Owner: "bob", Locks: others[0].Locks, Process: others[0].Process, Autounlock: true})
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
	for _, state := range []schema.HostState{schema.HostConnected, schema.HostSilent} {
		b.Run(state.String(), func(b *testing.B) {
			m := tableToReview(100_000, func(int) bool { return false })
			for _, u := range m.Origins() {
				apply(m, schema.NoteHosts{Set: []schema.Host{{Origin: u.Origin, State: state}}})
			}
			var held time.Duration
			pieces := 0
			for b.Loop() {
				reviewAll(func(f func(*View)) {
					began := time.Now()
					f(&m.View)
					held, pieces = held+time.Since(began), pieces+1
				}, 0)
			}
			b.ReportMetric(float64(held.Nanoseconds())/float64(pieces), "ns/piece")
		})
	}
}

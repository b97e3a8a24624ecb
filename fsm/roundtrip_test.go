package fsm

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/fsm/internal/runs"
	"github.com/lockerd/lockerd/fsm/jobs"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// TestEverythingWrittenIsReadBack applies random commands with texts, lists and numbers at their limits. Each entry,
// result, event and table must come back from its encoding. LOCKERD_ROUNDTRIP_SEEDS sets a larger number of logs.
func TestEverythingWrittenIsReadBack(t *testing.T) {
	testenv.Sequential(t)
	seeds, _ := strconv.Atoi(os.Getenv("LOCKERD_ROUNDTRIP_SEEDS"))
	if testenv.Thorough() {
		seeds = max(seeds, 100)
	}
	seen := newCoverage()
	for seed := 0; seed < seeds || seed < 300 && len(seen.missing()) > 0; seed++ {
		err := roundTrips(int64(seed), seen)
		if err != nil {
			t.Errorf("seed %d: %v", seed, err)
		}
	}
	for _, what := range seen.missing() {
		t.Errorf("the table has accepted no command with %s: teach the drawer or the script to make one", what)
	}
}

// coverage says for each kind and each field whether the table has accepted a command with it.
type coverage map[string]bool

func newCoverage() coverage {
	seen := coverage{}
	for kind, s := range schema.Kinds() {
		if s != nil {
			seen[fmt.Sprint("kind ", kind)] = false
		}
	}
	return seen
}

func (seen coverage) note(c schema.Command) {
	seen[fmt.Sprint("kind ", schema.KindOf(c))] = true
	v := editable(c)
	eachField(v, v.Type().Name(), func(path string, f reflect.Value) { seen[path] = seen[path] || !f.IsZero() })
}

func (seen coverage) missing() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(seen)), func(what string) bool { return seen[what] })
}

// roundTrips tries one log. It prefers a few kinds, so that their commands meet each other.
func roundTrips(seed int64, seen coverage) error {
	p := replicaPair{New(), New()}
	d, all := newDrawer(seed, p.running), commandTypes()
	types := []reflect.Type{reflect.TypeFor[schema.Acquire](), reflect.TypeFor[schema.Release](), all[int(seed)%len(all)]}
	for range 1 + d.Intn(8) {
		types = append(types, oneOf(d, all...))
	}
	start := schema.Entry{Proposals: []schema.Proposal{{Command: schema.UseFormat{Format: schema.LatestFormat}}}}
	for i := range byte(3) {
		start.Proposals = append(start.Proposals, schema.Proposal{Command: schema.NodeJoin{Name: fmt.Sprint("n", i+1), Nonce: [16]byte{i + 1}}})
	}
	if d.oneIn(2) { // a drain of h1 then covers all processes of this boot
		start.Proposals = append(start.Proposals, schema.Proposal{Command: schema.NoteHosts{Set: []schema.Host{{Origin: schema.Origin{Host: "h1", Boot: "x"}, Below: true}}}})
	}
	p.running.Apply(start)
	p.restarted.Apply(start)
	for seq := range uint64(80) {
		d.stretches, d.stretchesLists = seq >= 50, seq >= 76
		next := schema.Proposal{Command: d.command(types)}
		if nodes := p.running.Nodes(); len(nodes) > 0 && !d.oneIn(8) {
			next.Ask, next.Floor = schema.Ask{Node: oneOf(d, nodes...).Incarnation, Seq: seq}, seq-min(seq, 6)
		}
		d.script.now += schema.Millis(d.Intn(10))
		if d.oneIn(15) {
			d.script.now += oneOf[schema.Millis](d, 3000, 3000, 70_000, 90_000_000)
		}
		result, err := p.apply(schema.Entry{Now: d.script.now, Unix: 1_700_000_000_000 + d.script.now, Proposals: []schema.Proposal{next}})
		if err != nil {
			return fmt.Errorf("entry %d: %w\n%.500s", seq, err, fmt.Sprintf("%T%+[1]v", next.Command))
		}
		if result.Code != schema.Refused {
			seen.note(next.Command)
		}
	}
	return nil
}

// replicaPair has a table that runs on, and one that restarts from a snapshot after every entry.
type replicaPair struct{ running, restarted *Machine }

func (p *replicaPair) apply(e schema.Entry) (schema.Result, error) {
	decoded, err := schema.DecodeEntry(schema.AppendEntry(nil, e))
	err = cmp.Or(err, compare("the entry", e, decoded))
	if err != nil {
		return schema.Result{}, err
	}
	got, other := p.running.Apply(e), p.restarted.Apply(decoded)
	result, _, err := schema.DecodeResult(schema.AppendResult(nil, got.Results[0]))
	err = cmp.Or(err, compare("the result", got.Results[0], result), p.running.Check(), compare("the outcome after a restart", got, other))
	for _, v := range encodedPart(got.Events) {
		v.GaveUp = false // only for the server's own history
		back, _, failed := schema.DecodeEvent(schema.AppendEvent(nil, v))
		err = cmp.Or(err, failed, compare("an event", v, back))
	}
	if err != nil {
		return result, err
	}
	return result, p.restart()
}

func (p *replicaPair) restart() error {
	b, err := encodeChecked(p.running.Snapshot())
	if err != nil {
		return err
	}
	want := contentsOf(p.running)
	err = compare("the table after a restart and an entry", want, contentsOf(p.restarted))
	if err != nil {
		return err
	}
	p.restarted, err = restoreFlawless(b)
	if err != nil {
		return err
	}
	return compare("the restored table", want, contentsOf(p.restarted))
}

func encodeChecked(s *Snapshot) (b []byte, err error) {
	err = s.EncodeChecked(func(chunk []byte) error {
		b = append(b, chunk...)
		return nil
	})
	return b, err
}

// contentsOf returns a snapshot in a form that is equal for equal tables.
func contentsOf(m *Machine) any {
	s := m.Snapshot()
	holds, waits := s.holdsByFence(), s.Waits()
	s.holds, s.waits = shared[schema.Hold]{}, shared[schema.Wait]{}
	slices.SortFunc(s.histories, func(a, b *runs.History) int { return strings.Compare(a.Lock, b.Lock) })
	slices.SortFunc(s.results.Results, func(a, b *jobs.Result) int { return a.Compare(b.JobID) })
	for _, o := range s.sessions {
		for i, a := range o.answers {
			o.answers[i] = answer{seq: a.seq, result: new(a.value())}
		}
	}
	return []any{s, holds, waits}
}

func compare(what string, a, b any) error {
	where := difference(reflect.ValueOf(a), reflect.ValueOf(b))
	if where != "" {
		return fmt.Errorf("%s differs at %.400s", what, where)
	}
	return nil
}

// difference returns the path to the first difference, or "". Unlike for reflect.DeepEqual, an empty list equals nil.
func difference(a, b reflect.Value) (where string) {
	switch kind := a.Kind(); {
	case !a.IsValid() && !b.IsValid():
	case !a.IsValid() || !b.IsValid() || a.Type() != b.Type(), (kind == reflect.Slice || kind == reflect.Map) && a.Len() != b.Len():
		return fmt.Sprintf(": %v and %v", a, b)
	case kind == reflect.Pointer || kind == reflect.Interface:
		return difference(a.Elem(), b.Elem())
	case kind == reflect.Struct:
		for i := range a.NumField() {
			if where = difference(a.Field(i), b.Field(i)); where != "" {
				return "." + a.Type().Field(i).Name + where
			}
		}
	case kind == reflect.Slice:
		for i := 0; i < a.Len() && where == ""; i++ {
			where = difference(a.Index(i), b.Index(i))
		}
	case kind == reflect.Map:
		for _, key := range a.MapKeys() {
			where = cmp.Or(where, difference(a.MapIndex(key), b.MapIndex(key)))
		}
	case !a.Equal(b):
		return fmt.Sprintf(": %v and %v", a, b)
	}
	return where
}

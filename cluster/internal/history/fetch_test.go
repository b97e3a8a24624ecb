package history

import (
	"reflect"
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

func TestNewServerCopiesTheHistory(t *testing.T) {
	simulate(t, func(t *testing.T, old *server) {
		late := newServer(t)
		fence := old.do(command("ann", "a")).Fence
		old.do(schema.Output{Owner: "n1_7_ann", Locks: []string{"a"}, Fence: fence, Path: "/log", Ended: true, Tail: "disk is full"})
		old.do(schema.Release{Fence: fence, Exit: schema.Exited(3)})
		for range 20 {
			old.pairs(20)
		}
		old.Flush()
		old.pairs(1)
		late.install(old.log[1:])
		old.finish(command("ann", "b"), 0) // it shares a block with records that late lacks
		late.apply(old.log[len(old.log)-2])
		late.apply(old.log[len(old.log)-1])
		if !late.indexReader().Fetch(t.Context()) {
			t.Error("without another server, nothing is missing")
		}
		late.others = []Source{old.Scan}
		if late.indexReader().Fetch(t.Context()) {
			t.Error("a part is still missing")
		}
		late.others = nil
		for range 2 {
			for _, q := range []Query{{}, {Outputs: true}, {Lock: []byte("a")}} {
				got, want := late.read(q), old.read(q)
				if len(want) == 0 || !reflect.DeepEqual(got, want) {
					t.Errorf("%+v: got %d records, want the same %d as at the old server", q, len(got), len(want))
				}
			}
			late.restart(len(late.log))
			old.pairs(1)
			late.apply(old.log[len(old.log)-1])
		}
	})
}

func TestFetchingDeletesNoLaterRecords(t *testing.T) {
	simulate(t, func(t *testing.T, old *server) {
		late := newServer(t, func(c *Config) { c.Bytes = 2 << 20 })
		for range 60 {
			old.pairs(60)
		}
		late.install(old.log[1:])
		late.finish(command("ann", "latest"), 0)
		late.others = []Source{old.Scan}
		if !late.indexReader().Fetch(t.Context()) {
			t.Error("a small history has taken all records")
		}
		late.others = nil
		list := late.read(Query{})
		if len(list) < 100 || list[0].Locks[0] != "latest" || list[len(list)-1].Kind != Gap {
			t.Errorf("got %d records; want the latest ones, and then a gap", len(list))
		}
	})
}

package access

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

// tableWith returns a table that has each list of locks in a hold, a waiter and a deadlock. A single lock also gets a pool and pauses.
func tableWith(lists ...[]string) schema.Table {
	t := schema.Table{Pauses: schema.Pauses{{Pause: schema.Pause{Scope: schema.ScopeHost, Name: "secret-host"}}}}
	for _, locks := range lists {
		t.Holds = append(t.Holds, &schema.Hold{Locks: locks})
		t.Waits = append(t.Waits, &schema.Wait{Request: schema.Acquire{Locks: locks}})
		t.Deadlocks = append(t.Deadlocks, &schema.Cycle{Locks: locks})
		if len(locks) > 1 {
			continue
		}
		t.Pools = append(t.Pools, &schema.SetSlots{Lock: locks[0]})
		for _, scope := range []schema.Scope{schema.ScopePrefix, schema.ScopeLock, schema.ScopeSlot} {
			t.Pauses = append(t.Pauses, schema.Paused{Pause: schema.Pause{Scope: scope, Name: locks[0]}})
		}
	}
	return t
}

func TestVisibleTableNamesNoHiddenLock(t *testing.T) {
	visibility := Visibility{{Prefix: "secret/open/"}, {Prefix: "secret", Hides: true}}
	shown := [][]string{{"a"}, {"secret/open/b"}, {"a", "secret/open/b"}}
	all := slices.Concat([][]string{{"secret/c"}, {"a", "secret/c"}, {"secret/c", "a"}}, shown)
	table := tableWith(all...)
	got, want := reflect.ValueOf(visibility.Visible(table)), reflect.ValueOf(tableWith(shown...))
	namesNoLock := strings.Fields("Now Away Format Hosts Sites Settled Clock")
	for i := range got.NumField() {
		name := got.Type().Field(i).Name
		if want.Field(i).IsZero() && !slices.Contains(namesNoLock, name) {
			t.Errorf("Table.%s is new: filter it in Visible and fill it in tableWith, or add it to namesNoLock", name)
		}
		if !reflect.DeepEqual(got.Field(i).Interface(), want.Field(i).Interface()) {
			t.Errorf("Table.%s has other entries than those of the visible locks", name)
		}
	}
	if !reflect.DeepEqual(table, tableWith(all...)) {
		t.Error("Visible has changed the table, which other callers share")
	}
	if !reflect.DeepEqual(Visibility(nil).Visible(table), table) {
		t.Error("a caller without restrictions sees only a part of the table")
	}
}

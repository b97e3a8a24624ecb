package main

import (
	"strings"
	"testing"
)

// A script may break or kill what the list shows.
func TestLocksShowsOnlyTheSelectionEvenIfTheNodeSendsAll(t *testing.T) {
	addr := serve(t, &fake{code: 200, body: `{"holds":[
		{"lock":"wanted","locks":["wanted"],"owner":"a","user":"ann","host":"w1","fence":1},
		{"lock":"foreign","locks":["foreign"],"owner":"b","user":"bob","host":"w2","fence":2}]}`})
	for _, args := range []string{"locks --host w1", "locks --user ann", "locks --host w1 --json"} {
		code, out, errs := lockctl(t, addr, args)
		if code != 0 || !strings.Contains(out, "wanted") || strings.Contains(out, "foreign") {
			t.Errorf("%s: got status %d, %q and %q; want only the lock wanted", args, code, out, errs)
		}
	}
}

package main

import (
	"strings"
	"testing"

	"github.com/lockerd/lockerd/internal/settings/getopt"
)

func TestExpectPassesOnlyOnEvidence(t *testing.T) {
	healthy := fake{code: 200, body: `{"lock":"web","job":"web","running":1,"standbys":1,"holds":1,"queue":1}`}
	young := fake{code: 200, body: `{"lock":"web","job":"api","holds":3,"other_holds":[{"owner":"ann","why":"young\u001b"}]}`}
	for _, c := range []struct {
		args string
		node fake
		exit int
		want string
	}{
		{"--standbys 1", healthy, 0, "OK: web has 1 running, and 1 on standby.\n"},
		{"--quiet", healthy, 0, ""},
		{"--json", healthy, 0, `"ok": true`},
		{"--json --running 2", healthy, 1, `"ok": false`},
		{"--quiet --standbys 2", healthy, 1, "NOT OK: web has 1 of 2 on standby.\n"},
		{"--job api --min-age 30s", young, 1, "NOT OK: api under web has 0 of 1 running for at least 30s.\n  the holder ann does not count: \"young\\x1b\"\n  and 2 more"},
		{"", fake{code: 200, body: `{"lock":"web","job":"web"}`}, 1, "nobody holds this lock"},
		{"", fake{code: 503, body: `{"error":"no leader"}`}, 69, "no leader"},
		{"", fake{code: 404, body: "404 page not found"}, 69, "older release"},
		{"--running 0", healthy, getopt.ExitUsage, "would always pass"},
		{"--standbys -1", healthy, getopt.ExitUsage, "negative"},
		{"--min-age soon", healthy, getopt.ExitUsage, "--min-age"},
		{"--min-age 0", healthy, 0, "OK: web has 1 running,"},
		{"--min-age -1s", healthy, getopt.ExitUsage, "--min-age"},
		{"--lock db", healthy, getopt.ExitUsage, "one lock"},
		{"--user=", healthy, getopt.ExitUsage, "--user"},
	} {
		exit, out, errs := lockctl(t, serve(t, &c.node), "expect web "+c.args)
		if said := out + errs; exit != c.exit || !strings.Contains(said, c.want) || c.want == "" && said != "" {
			t.Errorf("expect %s: got status %d and %q, want %d and %q", c.args, exit, said, c.exit, c.want)
		}
	}
}

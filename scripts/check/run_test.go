package main

import (
	"slices"
	"strings"
	"testing"
)

func TestFirstFailureStopsAllSteps(t *testing.T) {
	for script, want := range map[string]string{
		`echo broken; exit 3`: "exit status 3",
		`echo '{"Action":"output","Package":"p","Test":"TestB","Output":"other"}'
		echo '{"Action":"output","Package":"p","Test":"TestA/sub","Output":"broken"}'
		echo '{"Action":"fail","Package":"p","Test":"TestA"}'; exec sleep 60`: "p TestA has failed",
	} {
		var out strings.Builder
		err := newRunner(&out).run(t.Context(), plan{then: []step{shell(script), shell("true")}, beside: []step{shell("exec sleep 60")}})
		if err == nil || !strings.Contains(err.Error(), want) || out.String() != "broken\n" {
			t.Errorf("got %v and the output %q, want %q", err, out.String(), want)
		}
	}
}

func TestSkippedTestsAreReported(t *testing.T) {
	full := shell(`echo '{"Action":"output","Package":"p","Test":"TestA","Output":"    a_test.go:7: it needs root"}'
		echo '{"Action":"skip","Package":"p","Test":"TestA"}'`)
	quick := full
	quick.isQuick = true
	r := newRunner(t.Output())
	must(t, r.run(t.Context(), plan{first: []step{quick, full}}))
	if got := r.skippedByReason(); !slices.Equal(got, []string{"it needs root: p TestA"}) || r.countSkipped() != 1 {
		t.Errorf("got %q", got)
	}
}

func TestSkippedScriptGivesItsConditionAsTheReason(t *testing.T) {
	got := lastMessage("    testscript.go:584: WORK=$WORK\n        > [short] skip\n        > [!root] skip\n\n--- SKIP: TestScripts/a (0.00s)\n")
	if got != "[!root] skip" {
		t.Errorf("got %q", got)
	}
}

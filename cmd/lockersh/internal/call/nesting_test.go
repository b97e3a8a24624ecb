package call

import (
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/nested"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/options"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/shtest"
)

func TestReentrantIsAdvisedOnlyIfItWorks(t *testing.T) {
	const pool = "--lock $A --slots 2 "
	named := func(take string) string { return "--slots $A=2 --take $A=" + take }
	script := shtest.StartNode(t)
	for _, c := range []struct {
		name, outer, inner string
		works              bool
	}{
		{"the same lock", "--lock $A", "--lock $A", true},
		{"enough slots", pool + "--take 2", pool + "--take 1", true},
		{"too few slots", pool + "--take 1", pool + "--take 2", false},
		{"a sufficient amount", named("2"), named("1"), true},
		{"too small an amount", named("1"), named("2"), false},
		{"the whole of a pool", named("1"), "--lock $A", false},
		{"more than the enclosing part", pool + "--take 2 -- lockersh --reentrant " + pool + "--take 1", pool + "--take 2", false},
		{"a job with guests", "--lock $A", "--lock $A --guests", false},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			// In the background, the inner call warns and waits on every system.
			call := "lockersh " + c.inner
			body := call + " true 2>said & until grep -qs deadlock said; do sleep 0.05; done; kill $!; wait; grep deadlock said"
			want := "in one call only\n"
			if c.works {
				body, want = body+"; "+call+" --reentrant echo ran", "use --reentrant\nran\n"
			}
			out, err := script(t, "sh", "lockersh "+c.outer+" -- sh -c '"+body+"'").CombinedOutput()
			if err != nil || !strings.HasSuffix(string(out), want) {
				t.Errorf("got %q, %v; want the end %q", out, err, want)
			}
		})
	}
}

func TestRequestIsAStepUnlessItCanEndItsOuterHold(t *testing.T) {
	nightly := nested.Hold{Yielding: nested.Yielding{Replaceable: true, Preemptible: true, Locks: nested.Checksums("nightly")}}
	for args, want := range map[string]int{
		"--lock lic --priority 5": 1, "--lock lic --replace": 1, "--lock nightly": 1,
		"--lock lic:nightly --all --priority 5": 0, "--lock nightly --replace": 0,
	} {
		opt, err := options.Parse(strings.Fields(args+" c"), false)
		if err != nil {
			t.Fatal(err)
		}
		if got := len(New(&opt, time.Now(), nightly).Request.Inside); got != want {
			t.Errorf("%s: the request names %d outer holds, want %d", args, got, want)
		}
	}
}

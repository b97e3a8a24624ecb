package call

import (
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/options"
)

func TestOutageIsReportedOnceAndOnlyIfItLasts(t *testing.T) {
	for _, c := range []struct {
		args     string
		terminal bool
		want     []int // the seconds with a message
	}{
		{"c", false, []int{31}},
		{"c", true, []int{1, 31, 61}},
		{"--connect-tries 4 c", false, []int{1}},
	} {
		opt, err := options.Parse(strings.Fields("--lock x "+c.args), false)
		if err != nil {
			t.Fatal(err)
		}
		var got []int
		report := New(&opt, time.Now()).retryFilter(c.terminal)
		for _, second := range []int{1, 31, 61} {
			if report(time.Unix(int64(second), 0)) {
				got = append(got, second)
			}
		}
		if !reflect.DeepEqual(got, c.want) {
			t.Errorf("%+v: got messages at %v", c, got)
		}
	}
}

// The client gives a deadline only to a try with a patience.
func TestTryHasADeadlineUnlessTheUserChoosesTheRetries(t *testing.T) {
	for args, want := range map[string]time.Duration{
		"--try":                   options.ShortOutage,
		"-n":                      options.ShortOutage,
		"--try --once 1h":         0,
		"--try --connect-tries 1": 0,
		"--try --connect-delay 1": 0,
	} {
		for _, terminal := range []bool{false, true} {
			opt, err := options.Parse(strings.Fields("--lock x "+args+" c"), terminal)
			if err != nil {
				t.Fatal(err)
			}
			if got := New(&opt, time.Now()).Request.ConnectPatience; got != want {
				t.Errorf("%s, terminal %v: got the patience %v, want %v", args, terminal, got, want)
			}
		}
	}
}

package options

import (
	"strings"
	"testing"
)

func TestUnsupportedOptionsAreRefusedOnMacOSAndFreeBSD(t *testing.T) {
	for _, c := range []struct {
		args           string
		macOS, freeBSD string // the option that the refusal names; empty if there is none
	}{
		{"", "", ""},
		{"--shared --try --timeout 5 --on-lost KILL", "", ""},
		{"--lease 5", "--lease", "--lease"},
		{"--checkpoint dir", "--checkpoint", "--checkpoint"},
		{"--checkpointable", "--checkpointable", "--checkpointable"},
		{"--for 7", "--for", "--for"},
		{"--for 7 --hold 5", "", ""},
		{"--for 7 --release", "", ""},
		{"--wait-all", "--wait-all", ""},
		{"--exec", "--exec", ""},
		{"--hold 5", "--hold", ""},
	} {
		var r raw
		fs := flags(&r)
		if err := fs.Parse(strings.Fields(c.args)); err != nil {
			t.Fatal(err)
		}
		for goos, want := range map[string]string{"linux": "", "darwin": c.macOS, "freebsd": c.freeBSD} {
			err := checkSystem(goos, &r, fs.Changed("for"))
			got := ""
			if err != nil {
				got, _, _ = strings.Cut(err.Error(), " ")
			}
			if got != want {
				t.Errorf("%q on %s: got the error %v, want a refusal of %q", c.args, goos, err, want)
			}
		}
	}
}

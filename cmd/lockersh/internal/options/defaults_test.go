package options

import (
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/internal/settings/clientconfig"
)

// parseWithFile parses a command line on a host whose client.toml has the given text.
func parseWithFile(t *testing.T, text, args string) (*Options, error) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "client.toml")
	if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	t.Setenv(clientconfig.Variable, file)
	return parseArgs(strings.Fields("--lock x " + args))
}

func TestDefaultsYieldToTheCommandLine(t *testing.T) {
	for _, c := range []struct{ defaults, args, same string }{
		{"timeout = '90min'\nlease = 30\nquiet = true", "c", "--timeout 5400 --lease 30 --quiet c"},
		{"timeout = 9\nlease = 30\nquiet = true", "--timeout 0 --lease 0 --no-quiet c", "c"},
		{"timeout = 9", "-w 5 c", "-w 5 c"},
		{"busy-status = 9", "-n -E 3 c", "--try -E 3 c"},
		{"on-lost-run = 'page'", "--on-lost-run= c", "c"},
		{"on-lost-run = ''", "c", "c"},
		{"on-lost-run = ''", "--for 1", "--for 1"},
		{"on-lost-run = ''", "--on-lost-run page c", "--on-lost-run page c"},
		{"connect-delay = 1\nwrong = 1", "--ignore-defaults c", "--ignore-defaults c"},
		{"quiet = true", "--verbose c", "--verbose c"},
		{"quiet = true\nverbose = true", "c", "--verbose c"},
		{"lease = 30\ngrace = 1", "--exec c", "--exec --grace 1 c"},
		{"lease = 30\nhold = 9\nwait-all = true\nbusy-status = 0\nverbose = true\ntimeout = 5", "--for 1", "--for 1 --timeout 5"},
		{"lease = 30\non-lost-run = 'page'", "--for 1 --release", "--for 1 --release"},
		{"once-retry = true\ncheckpoint-every = '1h'", "c", "c"},
		{"once-retry = true", "--once 5 c", "--once 5 --once-retry c"},
		{"wait-all = true\ncheckpoint-every = '1h'", "--checkpoint d c", "--checkpoint d --checkpoint-every 1h c"},
		{"local = true", "--dhost h c", "--dhost h c"},
		{"not toml", "--help", "--help"},
	} {
		want, _ := parseWithFile(t, "", c.same)
		if got, err := parseWithFile(t, "[lockersh]\n"+c.defaults, c.args); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("with %q, %q should mean %q:\n got %+v, %v\nwant %+v", c.defaults, c.args, c.same, got, err, want)
		}
	}
}

func TestWrongDefaultIsNamedWithItsLine(t *testing.T) {
	for line, want := range map[string]string{
		"timout = 5":              "did you mean timeout?",
		"shared = true":           "cannot have a default",
		"timeout = 'soon'":        "a time such as",
		"lease = 0.1":             "too short",
		"on-lost = 'TREM'":        "TREM",
		"priority = 99999":        "-10000 to 10000",
		"checkpoint-every = 0.01": "at least",
	} {
		for _, args := range []string{"c", "--for 1", "--locklist"} {
			_, err := parseWithFile(t, "[lockersh]\n"+line, args)
			if err == nil || !strings.Contains(err.Error(), "client.toml, line 2: ") || !strings.Contains(err.Error(), want) {
				t.Errorf("%s, with %s: got %v, want the line and %q", line, args, err, want)
			}
		}
	}
}

func TestServersOfTheFileOverrideLocal(t *testing.T) {
	for _, args := range []string{"--local c", "c"} {
		if s, err := parseWithFile(t, "servers = ['lock1']", args); err != nil || s.locker.Dial != nil || s.MayBeLocal {
			t.Errorf("%s: got %+v, %v; want the cluster, and no hint about --local", args, s, err)
		}
	}
}

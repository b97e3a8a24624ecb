package options

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/settings/clientconfig"
)

func TestOnlyAChoiceAcceptsLateWrites(t *testing.T) {
	for _, c := range []struct {
		site, args string
		want       bool
	}{
		{"failover=5m", "", false},
		{"failover=5m", "--checkpointable", false},
		{"failover=5m", "--failover 5m", false},
		{"failover=5m", "--checkpoint /ckpt", false},
		{"failover=5m", "--ignore-defaults --failover 5m", false},
		{"failover=5m", "--checkpoint /ckpt --accept-late-writes", true},
		{"accept-late-writes=true", "--files data", true},
		{"accept-late-writes=true", "--no-accept-late-writes", false},
		{"accept-late-writes=false", "--accept-late-writes", true},
	} {
		at := site{goos: "linux"}
		name, value, _ := strings.Cut(c.site, "=")
		at.Lockersh = []clientconfig.Default{{Name: name, Value: value}}
		s, err := at.read(strings.Fields(c.args + " --lock a true"))
		if err != nil {
			t.Fatal(err)
		}
		if s.AcceptLateWrites != c.want {
			t.Errorf("%s, %q: got %v", c.site, c.args, s.AcceptLateWrites)
		}
	}
}

func TestOnlyTheCommandLineChoosesFailover(t *testing.T) {
	at := site{goos: "linux"}
	at.Lockersh = []clientconfig.Default{{Name: "failover", Value: "5m"}}
	for args, want := range map[string]bool{
		"":                                     false,
		"--checkpoint /ckpt":                   false,
		"--ignore-defaults --checkpoint /ckpt": false,
		"--failover 5m":                        true,
		"--ignore-defaults --failover 5m":      true,
	} {
		s, err := at.read(strings.Fields(args + " --lock a true"))
		if err != nil {
			t.Fatal(err)
		}
		if s.ChoseFailover != want {
			t.Errorf("%q: got %v", args, s.ChoseFailover)
		}
	}
}

func TestNoLeaseDefeatsAPinUnasked(t *testing.T) {
	const refused = -1
	for _, c := range []struct {
		site, args string
		lease      time.Duration
	}{
		{"quiet=true", "--lease 1m --files . true", refused},
		{"quiet=true", "--lease 1m --files . --stdio", refused},
		{"quiet=true", "--lease 1m --no-accept-late-writes true", refused},
		{"quiet=true", "--lease 1m --files . --accept-late-writes true", time.Minute},
		{"quiet=true", "--lease 0 --files . true", 0},
		{"accept-late-writes=true", "--lease 1m --files . true", time.Minute},
		{"accept-late-writes=true", "--lease 1m --files . --ignore-defaults true", refused},
		{"accept-late-writes=false", "--lease 1m true", time.Minute},
		{"lease=1m", "--files . true", 0},
		{"lease=1m", "--files . --accept-late-writes true", time.Minute},
	} {
		at := site{goos: "linux"}
		name, value, _ := strings.Cut(c.site, "=")
		at.Lockersh = []clientconfig.Default{{Name: name, Value: value}}
		s, err := at.read(strings.Fields("--lock a " + c.args))
		isRefused := err != nil && strings.Contains(err.Error(), "give --accept-late-writes")
		if isRefused != (c.lease == refused) || !isRefused && (err != nil || s.locker.Lease != c.lease) {
			t.Errorf("%s, %q: got %+v, %v; want the lease %v", c.site, c.args, s, err, c.lease)
		}
	}
}

func TestFilesAsPeopleTypeThem(t *testing.T) {
	t.Setenv("HOME", "/home/ann")
	parse := func(paths ...string) (*Options, error) {
		var args []string
		for _, path := range paths {
			args = append(args, "--files="+path)
		}
		return site{goos: "linux"}.parse(append(args, "--lock=a", "true"))
	}
	s, err := parse("~/data", "a, b")
	if err != nil || !slices.Equal(s.Files, []string{"/home/ann/data", "a, b"}) {
		t.Errorf("got %+v, %v; want two paths", s, err)
	}
	for _, paths := range [][]string{{"a", ""}, {"data\r"}, {strings.Repeat("a", maxPath)}, slices.Repeat([]string{"a"}, maxFiles+1)} {
		_, err := parse(paths...)
		if err == nil || !strings.Contains(err.Error(), "--files") {
			t.Errorf("%.20q: got %v, want an error that names the option", paths[0], err)
		}
	}
}

func TestWarnsOfFilesThatStayUnprotected(t *testing.T) {
	for args, want := range map[string]string{
		"--files /nfs/a -- /nfs/run -- x": "",
		"--files /nfs/a /nfs/run x":       "",
		"--files repo git checkout -- x":  "",
	} {
		s, err := site{goos: "linux"}.read(strings.Fields("--lock a " + args))
		if err != nil {
			t.Fatal(err)
		}
		got := strings.Join(s.Warnings, "\n")
		if !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("%s: got %q, want %q", args, got, want)
		}
	}
}

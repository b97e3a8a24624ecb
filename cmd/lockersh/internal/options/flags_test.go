package options

import (
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spf13/pflag"

	"github.com/lockerd/lockerd/cmd/internal/getopttest"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/settings/getopt"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

func TestOptionsCanBeAbbreviated(t *testing.T) {
	getopttest.Abbreviations(t, "lockersh", func() *pflag.FlagSet { return flags(&raw{}) })
}

func TestOptionsBeforeTheCommandAreParsed(t *testing.T) {
	for _, tc := range []struct {
		args    string
		words   string
		literal bool // "--" comes before the words
		err     string
		check   func(*raw) bool
	}{
		{args: "--lock x cmd --lock y", words: "cmd --lock y", check: func(r *raw) bool { return len(r.locks.list) == 1 }},
		{args: "--lock=x cmd", words: "cmd", check: func(r *raw) bool { return r.locks.list[0] == "x" }},
		{args: "-lock x cmd", words: "cmd", check: func(r *raw) bool { return r.locks.list[0] == "x" }},
		{args: "-lock=x -- cmd", words: "cmd", literal: true},
		{args: "--LOCK x --TimeOut 3 cmd", words: "cmd", check: func(r *raw) bool { return time.Duration(r.timeout) == 3*time.Second }},
		{args: "--t 3 c", words: "c", check: func(r *raw) bool { return time.Duration(r.timeout) == 3*time.Second }},
		{args: "--p 7 c", words: "c", check: func(r *raw) bool { return r.port == "7" }},
		{args: "--dh h c", words: "c", check: func(r *raw) bool { return r.hosts == "h" }},
		{args: "--sl 3 c", words: "c", check: func(r *raw) bool { return r.amounts.Slots().String() == "3" }},
		{args: "--verb --noverbose c", words: "c", check: func(r *raw) bool { return !r.verbose }},
		{args: "--locklist --no-locklist c", words: "c", check: func(r *raw) bool { return !r.list }},
		{args: "--verbose -noverb c", words: "c", check: func(r *raw) bool { return !r.verbose }},
		{args: "--hold 1.5 --grace 2m c", words: "c", check: func(r *raw) bool {
			return time.Duration(r.hold) == 1500*time.Millisecond && time.Duration(r.grace) == 2*time.Minute
		}},
		{args: "--lock -x c", words: "c", check: func(r *raw) bool { return r.locks.list[0] == "-x" }},
		{args: "--lock x - c", words: "- c"},
		{args: "--", literal: true},
		{args: ""},
		{args: "--bogus c", err: "unknown option --bogus"},
		{args: "--locklist --nolock c", words: "c", check: func(r *raw) bool { return !r.list }},
		{args: "--v c", err: "--v is ambiguous: it fits --verbose and --version"},
		{args: "--ve c", err: "--ve is ambiguous: it fits --verbose and --version"},
		{args: "--lock", err: "option --lock requires a value"},
		{args: "--timeout soon c", err: `option --timeout: "soon": wants a number of seconds, or a time such as 90s, 5m or 2h`},
		{args: "--timeout -1 c", err: `option --timeout: "-1": wants a number of seconds, or a time such as 90s, 5m or 2h`},
		{args: "--timeout NaN c", err: `option --timeout: "NaN": wants a number of seconds, or a time such as 90s, 5m or 2h`},
		{args: "--timeout 1e300 c", err: `option --timeout: "1e300": wants at most 1000000000 seconds`},
		{args: "--slots -1 c", err: `option --slots: "-1": wants a whole number, 0 or more, or NAME=NUMBER`},
		{args: "--no-verbose=1 c", err: "option --no-verbose takes no value"},
		{args: "--=x c", err: "unknown option --"},
		{args: "--no c", err: "--no is ambiguous: it fits --nolocklist and --noverbose"},
	} {
		var r raw
		words, literal, err := getopt.ParseCommand(flags(&r), strings.Fields(tc.args))
		if got := strings.Join(words, " "); err == nil && (got != tc.words || literal != tc.literal) {
			t.Errorf("%q: got the words %q, literal %v; want %q, %v", tc.args, got, literal, tc.words, tc.literal)
		}
		if (err == nil) != (tc.err == "") || (err != nil && err.Error() != tc.err) {
			t.Errorf("%q: got error %v, want %q", tc.args, err, tc.err)
		}
		if err == nil && tc.check != nil && !tc.check(&r) {
			t.Errorf("%q: got wrong settings: %+v", tc.args, r)
		}
	}
}

func TestOptionsBecomeSettings(t *testing.T) {
	s, err := parseArgs([]string{"--lock", "a:b:c::a", "--dhost", "h:i:7", "echo", "x"})
	if err != nil {
		t.Fatal(err)
	}
	o := s.locker
	if !reflect.DeepEqual(o.Locks, []string{"a", "b", "c"}) || !reflect.DeepEqual(o.Hosts, []string{"h", "i:7"}) {
		t.Errorf("got the locks %q and hosts %q, want a, b, c and h, i:7", o.Locks, o.Hosts)
	}
	if !o.Autounlock || o.HoldLimit != locker.NoLimit || !o.KeepOnClose || o.WaitLimit != 0 || o.NeedFence {
		t.Errorf("got wrong defaults: %+v", o)
	}
	if !reflect.DeepEqual(s.job.Argv, []string{"echo", "x"}) {
		t.Errorf("got the command %q, want the words", s.job.Argv)
	}
	s, err = parseArgs([]string{"--lock", "a", "--timeout", "5", "--hold", "7", "--", "echo", "x  y"})
	if err != nil {
		t.Fatal(err)
	}
	if s.locker.WaitLimit != 5*time.Second || s.locker.HoldLimit != 7*time.Second {
		t.Errorf("got WaitLimit %v, HoldLimit %v; want 5s, 7s", s.locker.WaitLimit, s.locker.HoldLimit)
	}
	if !reflect.DeepEqual(s.job.Argv, []string{"echo", "x  y"}) {
		t.Errorf("got the command %q, want the words after -- unchanged", s.job.Argv)
	}
	s, err = parseArgs([]string{"--lock", "a", "--connect-delay", "0", "true"})
	if err != nil {
		t.Fatal(err)
	}
	if d := s.locker.ConnectDelay; d <= 0 || d > time.Millisecond {
		t.Errorf("--connect-delay 0: got ConnectDelay %v, want a tiny one, because 0 means the default", d)
	}
}

func FuzzOptions(f *testing.F) {
	f.Add("--lock\x00x\x00true")
	f.Add("--lock\x00x\x00--for\x005")
	f.Add("--name\x00a:1\x00--once\x0010m\x00--priority\x00-3\x00--local\x00a")
	f.Add("--slots\x004\x00--no-verbose\x00--\x00a")
	f.Fuzz(func(t *testing.T, line string) {
		s, err := parseArgs(strings.Split(line, "\x00"))
		if err == nil && !s.Help && !s.Version && !s.List && (len(s.locker.Locks) == 0 || len(s.job.Argv) == 0 && s.Process == 0) {
			t.Errorf("%q was accepted without a lock or a command", line)
		}
	})
}

func TestMain(m *testing.M) { os.Exit(testenv.Isolated(m).Run()) }

func parseArgs(args []string) (*Options, error) {
	o, err := Parse(args, false)
	return &o, err
}

func TestARunCannotChangeTheOptions(t *testing.T) {
	args := strings.Fields("--dhost h --lock a --take gpu=2 -- job")
	o, err := Parse(args, false)
	if err != nil {
		t.Fatal(err)
	}
	request := o.Request()
	request.Locks[0], request.Hosts[0], o.Job().Argv[0] = "b", "i", "other"
	clear(request.Amounts)
	request = o.Request()
	if slices.Contains(request.Locks, "b") || request.Hosts[0] != "h" || len(request.Amounts) == 0 || o.Job().Argv[0] != "job" {
		t.Errorf("got %+v", o)
	}
}

package options

import (
	"reflect"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"github.com/lockerd/lockerd/internal/settings/getopt"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// sameSettings fails unless two command lines mean the same.
func sameSettings(t *testing.T, args, same string) {
	t.Helper()
	want, err := parseArgs(strings.Fields("--lock x " + same))
	if err != nil {
		t.Fatalf("%s: %v", same, err)
	}
	got, err := parseArgs(strings.Fields("--lock x " + args))
	got.SilentIfBusy = want.SilentIfBusy
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("%q should mean %q:\n got %+v, %v\nwant %+v", args, same, got, err, want)
	}
}

func TestOptionsOfFlock(t *testing.T) {
	t.Setenv("SHELL", "/bin/bash")
	for same, forms := range map[string][]string{
		"c":                              {"-x c", "-e c", "-s -e c", "--exclusive c", "-s -x c", "--slots 2 -x c"},
		"--verbose c":                    {"-v c", "-xv c"},
		"--shared c":                     {"-s c", "-xs c"},
		"--try --busy-status 1 c":        {"-n c", "--nb c", "--nonblock c", "--nonblocking c", "-xn c", "-en c", "-w 0 c"},
		"--try --busy-status 0 c":        {"-n -E 0 c", "-E0 -n c", "-nE 0 c", "--conflict-exit-code=0 -n c", "--busy-status 0 -n c"},
		"--timeout 60 --busy-status 1 c": {"-w 60 c", "-w60 c", "-xw 1m c", "--wait 60 c", "--wait=60 c", "--wai 1min c"},
		"-- /bin/bash -c a;b":            {"-c a;b", "--command a;b", "-xc a;b"},
		"--wait-all 7z":                  {"-w 7z", "--wait 7z", "--wait=true 7z"},
		"--wait-all -- 5":                {"-w -- 5"},
		"--exec 2to3":                    {"-E 2to3", "--e 2to3", "-ex 2to3"},
		"--no-wait-all c":                {"-o c", "--close c", "-eo c", "--wait-all -o c"},
		"--no-wait-all -n c":             {"-no c", "-on c", "-xon c", "-xn -o c"},
		"--no-wait-all -w 5 c":           {"-ow 5 c"},
	} {
		for _, args := range forms {
			sameSettings(t, args, same)
		}
	}
}

func TestOnlyFlocksOptionsAreSilentAndOnlyWithoutATerminal(t *testing.T) {
	for args, want := range map[string]bool{
		"-n": true, "--nb": true, "--nonblocking": true, "-w 5": true, "--try -E 0": true,
		"--try": false, "--timeout 5 --busy-status 1": false, "-n -v": false, "-x": false,
	} {
		for _, terminal := range []bool{false, true} {
			s, err := Parse(strings.Fields("--lock x "+args+" c"), terminal)
			if err != nil || s.SilentIfBusy != (want && !terminal) {
				t.Errorf("%s, terminal %v: got %v, %v", args, terminal, s.SilentIfBusy, err)
			}
		}
	}
}

func TestMistakesInOptionsAreNamed(t *testing.T) {
	for args, want := range map[string]string{
		"-w 1,5 c":             "a time such as",
		"-w 1h30 c":            "a time such as",
		"-w -1 c":              "a time such as",
		"-E 256 c":             "0 to 255",
		"-n -E 0 --for 1":      "could not tell",
		"-c a b":               "in quotes",
		"--command=":           "is empty",
		"-c a --for 1":         "run no command",
		"--lock -- c":          "is a variable empty?",
		"--locklist --for 1":   "only prints",
		"-u":                   "use --release",
		"--unlock":             "use --release",
		"-F c":                 "use --exec",
		"--no-fork c":          "use --exec",
		"--o c":                "is ambiguous",
		"-f c":                 "is ambiguous",
		"--timout 5 cc -o a":   "did you mean --timeout?",
		"--ttl 30 c":           "use --lease",
		"--slot 0 c":           "chooses no slot",
		"--ttl=30 c":           "use --lease",
		"--timout 5 c":         "did you mean --timeout?",
		"-conect-tries 1 c":    "did you mean --connect-tries?",
		"--non-block c":        "did you mean --nonblock?",
		"--busy_status 0 -n c": "did you mean --busy-status?",
	} {
		if _, err := parseArgs(strings.Fields("--lock x " + args)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want an error with %q", args, err, want)
		}
	}
}

// A new option must not change the meaning of an abbreviation that a release has accepted.
func TestReleasedAbbreviationsKeepTheirMeaning(t *testing.T) {
	testenv.Sequential(t)
	released := strings.Fields(`lock name local all shared slots try timeout busy-status quiet priority once once-retry
		reentrant fail-on-deadlock hold lease on-lost on-lost-run grace checkpoint checkpoint-every checkpoint-zstd
		checkpoint-trust checkpointable checkpoint-wait wait-all exec for release fence-fd dhost port path connect-tries
		connect-delay locklist json verbose debug help version`)
	check := func(args ...string) {
		if args[0] == "-e" { // flock's -e: see UPGRADING.md
			return
		}
		var got, want raw
		all, old := flags(&want), pflag.NewFlagSet("", pflag.ContinueOnError)
		for _, name := range released {
			f := all.Lookup(name)
			f.Shorthand = ""
			old.AddFlag(f)
		}
		if words, err := getopt.Parse(old, args, false); err != nil || len(words) > 0 && words[0] == "7" {
			return
		}
		if _, err := getopt.Parse(flags(&got), args, false); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%q has changed its meaning: got %+v, %v", args, got, err)
		}
	}
	for _, name := range released {
		for _, full := range []string{"-" + name, "--" + name, "-" + strings.ToUpper(name), "-no" + name, "--no-" + name} {
			for n := 2; n <= len(full); n++ {
				check(full[:n], "c")
				check(full[:n], "7")
			}
		}
	}
}

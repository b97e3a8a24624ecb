package options

import (
	"strings"
	"testing"

	"github.com/lockerd/lockerd/internal/settings/getopt"
)

func TestAnyOneOfSeveralLocksGetsAWarningUnlessItIsClearlyMeant(t *testing.T) {
	const never, onTerminal, always = 0, 1, 2
	for args, want := range map[string]int{
		"--lock deploy:prod":        always,
		"--lock Foo::Bar --slots 2": always,
		"--lock 10.0.0.1:5432":      always,
		"--lock a --lock b":         onTerminal,
		"--lock a":                  never,
		"--lock a:":                 never,
		"--lock gpu0:gpu1:gpu10":    never,
		"--lock 1:2":                never,
		"--lock n1a --lock n2a":     never,
		"--name deploy:prod":        never,
		"--name a --name b":         never,
		"--lock a:b --all":          never,
		"--lock a:b --take 1":       never,
		"--lock a:b --quiet":        always,
	} {
		words := strings.Fields(args + " true")
		s, err := site{goos: "linux"}.parse(words)
		if err != nil {
			t.Fatal(err)
		}
		var r raw
		getopt.ParseCommand(flags(&r), words)
		s.Warnings = nil
		for _, s.terminal = range []bool{false, true} {
			err = s.checkChoice(&r)
			if err != nil {
				t.Fatal(err)
			}
		}
		if len(s.Warnings) != want {
			t.Errorf("%s: got the warnings %q", args, s.Warnings)
		}
		for _, line := range s.Warnings {
			for _, option := range []string{"--name", "--all", "--take 1"} {
				if !strings.Contains(line, option) {
					t.Errorf("%q does not name %s", line, option)
				}
			}
		}
	}
}

func TestARefusalThatComesFromColonsAdvisesName(t *testing.T) {
	for args, advises := range map[string]bool{
		"--lock deploy:prod --once 1m":          true,
		"--lock=deploy:prod --once 1m":          true,
		"--lock a --lock b --once 1m":           false,
		"--lock deploy:prod --shared --slots 2": false,
		"--lock deploy:prod --no-such-option":   false,
	} {
		words := strings.Fields(args + " true")
		_, err := parseArgs(words)
		if err == nil {
			t.Fatalf("%s is not refused", args)
		}
		if line := err.Error(); strings.Contains(line, "use --name") != advises {
			t.Errorf("%s: got %q", args, line)
		}
	}
}

func TestListsThatBecomeOneChoiceAreRefused(t *testing.T) {
	for args, refused := range map[string]bool{
		"--lock b1:b2 --lock s1:s2":                   true,
		"--lock b1:b2 --lock b3:b4":                   true,
		"--lock b1:b2 --take 1 --lock s1:s2 --take 1": true,
		"--lock a:b --lock c:d --take 2":              true,
		"--lock b1:b2 --lock s1:s2 --name db":         true,
		"--lock b1:b2 --lock s1:s2 --all":             false,
		"--lock b1:b2:s1:s2 --take 1":                 false,
		"--lock b1: --lock :b2":                       false,
		"--name b1:b2 --name s1:s2":                   false,
	} {
		_, err := parseArgs(strings.Fields(args + " true"))
		if refused != (err != nil) || refused && !strings.Contains(err.Error(), "one choice") {
			t.Errorf("%s: got %v", args, err)
		}
	}
}

func TestRelativePathAndSlotAreRefusedWithAWayOut(t *testing.T) {
	for args, want := range map[string]string{
		"--lock ./report": "use --name", "-xn --quiet --lock=../bin/report": "use --name", "--all --lock db:./report": "use --name",
		"--name ./report": "", "--lock /srv/report": "", "--lock team/report": "", "--lock .report": "",
		"--lock gpu --slot 1": "write --slots N", "--lock gpu -Slot=2": "write --slots", "--lock gpu --slots 1": "",
	} {
		_, err := parseArgs(strings.Fields(args + " job"))
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", args, err, want)
		}
	}
}

package options

import (
	"strings"
	"testing"

	"github.com/lockerd/lockerd/internal/settings/clientconfig"
)

func TestChoiceAmongUnlikeNamesMustBeMeant(t *testing.T) {
	const runs, warns, refused = "runs", "warns", "is refused"
	defaults := clientconfig.Config{Lockersh: []clientconfig.Default{{Name: "failover", Value: "1m"}}}
	for args, want := range map[string]string{
		"--lock deploy:prod":                   warns,
		"--lock 10.0.0.1:5432":                 warns,
		"--lock a --lock b":                    warns,
		"-lock a -lock b --timeout 5 -verbose": warns,
		"--lock a --lock b --":                 warns,
		"--lock a --lock b --job copy":         refused,
		"--lock a --lock b -n":                 refused,
		"--name a --name b":                    refused,
		"--name a --lock b":                    refused,
		"--lock Foo::Bar --slots 2":            refused,
		"--lock a:b --quiet":                   refused,
		"--lock a":                             runs,
		"--lock a:":                            runs,
		"--lock a --lock a -n":                 runs,
		"--lock gpu0:gpu1:gpu10 -n":            runs,
		"--lock 1:2":                           runs,
		"--name n1a --name n2a":                runs,
		"--name deploy:prod":                   runs,
		"--lock a:b --all":                     runs,
		"--lock a:b --take 1":                  runs,
		"--name a --name b --shared --take 1":  runs,
	} {
		at, words := site{goos: "linux", Config: defaults}, strings.Fields(args+" true")
		s, err := at.read(words)
		got, said := runs, ""
		switch {
		case err != nil:
			got, said = refused, at.blameColons(err, words).Error()
		case s.Request().Failover == 0:
			t.Errorf("%s has lost its default", args)
		case len(s.Warnings) > 0:
			got, said = warns, s.Warnings[0]
		}
		advises := strings.Contains(said, "--all") && strings.Contains(said, "--take 1") &&
			strings.Count(said, "use --name") == min(1, strings.Count(args, ":"))
		if got != want || got != runs && !advises {
			t.Errorf("%s %s: %q; want that it %s", args, got, said, want)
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
		"--name b1:b2 --name s1:s2 --take 1":          false,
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

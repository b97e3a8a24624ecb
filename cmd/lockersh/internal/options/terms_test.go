package options

import (
	"strings"
	"testing"
)

func TestOptionsThatCannotKeepTheirPromiseAreRefused(t *testing.T) {
	for args, want := range map[string]string{
		"--slots 0 c":                       "no slot",
		"-x --slots 00 --for 1":             "no slot",
		"--slots x=0 c":                     "1 or more",
		"--once 0 c":                        "more than 0",
		"--once 1m --lock y c":              "exactly one lock",
		"--once 1m --shared c":              "exactly one lock",
		"--once 1m --for 1":                 "need a command", // status 0 would tell the script that it has the lock
		"--once 1m --checkpoint d c":        "--checkpoint",
		"--once 1m --once-retry --exec c":   "--exec",
		"--once 1m --reentrant c":           "a hold of their own",
		"--log-direct file c":               "needs --log",
		"--once-retry c":                    "needs --once",
		"--busy-status 256 c":               "0 to 255",
		"--try --busy-status 0 --for 1":     "--busy-status 0",
		"--priority 10001 c":                "-10000 to 10000",
		"--quiet --verbose c":               "exclude each other",
		"--on-lost-run= c":                  "empty",
		"--name= c":                         "empty",
		"--local --dhost h c":               "its own server",
		"--on-lost-run true --release":      "need a command",
		"--reentrant --checkpointable -- c": "a hold of their own",
	} {
		if _, err := parseArgs(strings.Fields("--lock x " + args)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want an error with %q", args, err, want)
		}
	}
}

func TestOptionsOfStdio(t *testing.T) {
	for line, want := range map[string]string{
		"--stdio --lease 30 --replace --guests": "",
		"--stdio true":                          "runs no command",
		"--stdio --failover 1m":                 "nothing can pause",
		"--stdio --grace 3":                     "--notice",
		"--stdio --for 1":                       "cannot be used with",
		"--stdio --fence-fd 1":                  "cannot be used with",
		"--stdio --locklist":                    "cannot be used with",
		"--stdio --notice 2h":                   "at most",
		"--stdio --replace --notice 0":          "needs a notice",
		"--notice 5 true":                       "--grace",
		"--not true":                            "", // short for --no-try
	} {
		_, err := site{goos: "linux"}.parse(strings.Fields("--lock x " + line))
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got the error %v, want %q", line, err, want)
		}
	}
}

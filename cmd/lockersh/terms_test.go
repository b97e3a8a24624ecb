package main

import (
	"strings"
	"testing"

	"github.com/lockerd/lockerd/transport"
)

func TestOptionsThatCannotKeepTheirPromiseAreRefused(t *testing.T) {
	for args, want := range map[string]string{
		"--once 0 c":                        "more than 0",
		"--once 1m --lock y c":              "exactly one lock",
		"--once 1m --shared c":              "exactly one lock",
		"--once 1m --for 1":                 "need a command", // status 0 would tell the script that it has the lock
		"--once 1m --checkpoint d c":        "--checkpoint",
		"--once 1m --once-retry --exec c":   "--exec",
		"--once 1m --reentrant c":           "a hold of their own",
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

func FuzzOuterHolds(f *testing.F) {
	const hold = "7:0a000000000000000000000000000000/42/slots3/h_42_domain/ann "
	f.Add(hold)
	f.Add(strings.Repeat(hold, transport.MaxInside+1) + "later/form")
	f.Fuzz(func(t *testing.T, value string) {
		list := outerHolds(value + " " + hold)
		if n := len(list); n == 0 || n > transport.MaxInside || list[n-1].Fence != 7 || list[n-1].owner != "h_42_domain/ann" {
			t.Errorf("%q: got %+v, want the innermost hold last", value, list)
		}
	})
}

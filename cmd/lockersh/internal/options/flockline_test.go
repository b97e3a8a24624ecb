package options

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/internal/host/filelock"
	"github.com/lockerd/lockerd/internal/settings/clientconfig"
)

func describeFlockLine(l FlockLine) string {
	text := map[filelock.Mode]string{filelock.Exclusive: "x", filelock.Shared: "s", filelock.Unlocked: "u"}[l.Mode]
	for _, part := range []struct {
		isSet bool
		text  string
	}{
		{l.NoWait, "n"},
		{l.Wait != 0, l.Wait.String()},
		{l.BusyStatus != 1, fmt.Sprint("E", l.BusyStatus)},
		{l.Close, "o"},
		{l.NoFork, "F"},
		{l.Verbose, "v"},
		{l.Fcntl, fmt.Sprint(l.Start, "+", l.Length)},
		{l.Help, "h"},
		{l.Version, "V"},
		{l.Command != nil, fmt.Sprint(l.Path, l.Command)},
		{l.Command == nil && !l.Asked(), fmt.Sprint("fd", l.Descriptor)},
	} {
		if part.isSet {
			text += " " + part.text
		}
	}
	return text
}

// flock of util-linux 2.42 accepts and refuses the same lines.
var flockLines = map[string]string{
	"9": "x fd9", "-s 09": "s fd9", "-se +9": "x fd9", "-xu -- 9": "u fd9", "f a -n": "x f[a -n]", "- a": "x -[a]", "-- -f a": "x -f[a]", "9 a": "x 9[a]",
	"f -c a": "x f[sh -c a]", "f --command a": "x f[sh -c a]", "f --comm a": "x f[--comm a]", "f -- a": "x f[-- a]",
	"-nE0 9": "x n E0 fd9", "--nb 9": "x n fd9", "--nonblock 9": "x n fd9", "--non 9": "x n fd9", "--co=255 9": "x E255 fd9",
	"-w0 9": "x n fd9", "-w 1e-9 9": "x n fd9", "-w0 -w5 9": "x 5s fd9", "-n -w5 9": "x n fd9", "-w .007 9": "x 7ms fd9", "--w=0x10 9": "x 16s fd9", "--t 1e2 9": "x 1m40s fd9",
	"-o --verb f a": "x o v f[a]", "--no-f f a": "x F f[a]", "--cl --sh f a": "s o f[a]", "--u --e 9": "x fd9",
	"--f 9": "x 0+0 fd9", "--st 010 --l 0x10 9": "x 8+16 fd9", "--start=1k --length=1.5MB 9": "x 1024+1500000 fd9", "--length 2GiB 9": "x 0+2147483648 fd9",
	"-h --wrong": "x h", "-Vz": "x V", "--vers": "x V",

	"": "", "f": "", "-n": "", "9x": "", "2147483648": "", "-c a f": "", "f -c": "", "f -c a b": "", "-Fo f a": "", "-? 9": "", "-z -h": "",
	"--n 9": "", "--no 9": "", "--c 9": "", "--s 9": "", "--ver 9": "", "--nb=1 9": "", "--NB 9": "", "-nb 9": "", "--no-close 9": "",
	"-w": "", "-w 5s 9": "", "-w 1_0 9": "", "--wait= 9": "", "-w -1 9": "", "-w inf 9": "", "-E 256 9": "", "-E -1 9": "", "-E x 9": "",
	"--start -1 9": "", "--start 1.5 9": "", "--length 1Q 9": "", "--length 1Y 9": "", "--length 08 9": "",
}

func TestLinesOfFlock(t *testing.T) {
	for line, want := range flockLines {
		l, err := ParseFlock(strings.Fields(line), "sh")
		if got := describeFlockLine(l); (err == nil) != (want != "") || err == nil && got != want {
			t.Errorf("dflock %s: got %q, %v; want %q", line, got, err, want)
		}
	}
}

// lockersh must accept the translation of each line that flock accepts.
func FuzzLineOfFlock(f *testing.F) {
	for line := range flockLines {
		f.Add(strings.ReplaceAll(line, " ", "\x00"))
	}
	f.Add("-w\x001e18\x00-E0\x009")
	f.Add("-F\x00f\x00docker\x00run\x00job")
	f.Add("f\x00cd\x00|")
	f.Fuzz(func(t *testing.T, words string) {
		l, err := ParseFlock(strings.Split(words, "\x00"), "sh")
		if err != nil || l.Asked() || l.Command != nil && l.Command[0] == "" {
			return
		}
		_, err = site{goos: "linux", isFlock: true}.options(l.arguments("/a:b"))
		if err != nil {
			t.Errorf("%q: %v", words, err)
		}
	})
}

func TestHelpOfDflockNamesEachOption(t *testing.T) {
	help, err := os.ReadFile("../../dflock/help.go")
	if err != nil {
		t.Fatal(err)
	}
	for _, o := range flockOptions() {
		for name := range strings.FieldsSeq(o.names) {
			if !strings.Contains(string(help), "--"+name+" ") {
				t.Errorf("the help lacks --%s", name)
			}
		}
	}
}

func TestNoDefaultEndsTheLockOfADescriptor(t *testing.T) {
	for name, value := range map[string]string{"lease": "1m", "failover": "1m", "hold": "1m", "timeout": "1m"} {
		l, _ := ParseFlock([]string{"9"}, "sh")
		s, err := l.optionsAt(site{goos: "linux", Config: clientconfig.Config{Lockersh: []clientconfig.Default{{Name: name, Value: value}}}}, "/a")
		if o := s.Request(); err != nil || o.Lease != 0 || o.Failover != 0 || o.HoldLimit > 0 || o.WaitLimit != 0 {
			t.Errorf("the default %s has an effect (%v)", name, err)
		}
	}
}

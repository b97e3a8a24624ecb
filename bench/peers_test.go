package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestPeersAreFoundOrNamed checks how bench finds the other lock products (the peers): in PATH,
// or by an option. Empty executable files stand in for their server programs.
func TestPeersAreFoundOrNamed(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("PATH", dir)
	for _, p := range peers {
		p.programs = p.programs[:1] // keep the name for PATH; an absolute path could find an installed server
	}
	if _, err := parse(nil); err == nil || !strings.Contains(err.Error(), "install Debian's etcd-server") {
		t.Errorf("without any peer: got error %v, want it to say what to install", err)
	}
	if _, err := parse([]string{"--keyless"}); err != nil {
		t.Errorf("--keyless without any peer: %v", err)
	}
	for _, name := range []string{"etcd", "redis-server", "other", "lockerd"} {
		if err := os.WriteFile(filepath.Join(dir, name), nil, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	for _, c := range []struct {
		args string
		want string // the peers, or a part of the error
	}{
		{"", "etcd"},
		{"--servers 1", "etcd redis"},
		{"--zookeeper other", "zookeeper"},
		{"--redis redis-server", "--redis needs --servers 1"},
		{"--keyless", "etcd"},
		{"--keyless --alone", ""},
		{"--baseline " + dir, "etcd"},
		{"--alone --baseline " + dir, ""},
		{"--baseline missing", "missing/lockerd"},
		{"--alone", "give --keyless"},
		{"--keyless --alone --etcd etcd", "no path of another product"},
		{"--etcd missing", "not found"},
		{"--servers 0", "greater than 0"},
	} {
		o, err := parse(strings.Fields(c.args))
		got := ""
		if err != nil {
			got = err.Error()
		} else {
			for _, p := range peers {
				if o.peers[p.name] != "" && filepath.Dir(o.peers[p.name]) == dir {
					got = strings.TrimSpace(got + " " + p.name)
				}
			}
		}
		if got != c.want && (err == nil || c.want == "" || !strings.Contains(got, c.want)) {
			t.Errorf("%s: got %q, want %q", c.args, got, c.want)
		}
	}
}

func TestReasonIsTheLineWithTheError(t *testing.T) {
	for log, want := range map[string]string{
		"Using config\nException in thread main\n\tat Main\n":      "Exception in thread main",
		`{"level":"fatal","error":"no space","stacktrace":"main"}`: `{"level":"fatal","error":"no space"`,
		"begin\nend\n": "end",
		"":             "",
	} {
		if got := reason(log); got != want {
			t.Errorf("%q: got %q, want %q", log, got, want)
		}
	}
}

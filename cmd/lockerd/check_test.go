package main

import (
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/conn/keys/keystest"
)

func TestCheckFindsWhatAStartWouldAndWritesNothing(t *testing.T) {
	busy, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer busy.Close()
	const valid = "is valid for server"
	data, file := filepath.Join(t.TempDir(), "data"), configFile(t, "")
	for args, want := range map[string]string{
		"--http " + busy.Addr().String(): valid,
		"--c " + file:                    valid,
		"--key-file " + keystest.File(t, keys.Agent, keys.New()): "needs one for the role server",
		"--key-file " + data: "no such file",
		"--config " + data:   "lockctl init",
		"--config " + configFile(t, "[[rule]]\nprefix = 'a'\ntake = ['ann']"):    "lock rule",
		"--config " + configFile(t, "[[rule]]\nprefix = 'a'\nmove-after = '1s'"): "move-after is out of range",
		"--config " + configFile(t, "[[rule]]\nprefix = 'a'\nmove-after = true"): "move-after",
		"--config " + configFile(t, "check = true"):                              "unknown key",
		"--port no-such-service":           "neither a port",
		"--data-dir " + filepath.Dir(file): "not a lockerd data directory",
		"--backup-dir " + file:             "not a directory",
	} {
		var out strings.Builder
		code := run(append([]string{"--check", "--data-dir", data}, strings.Fields(args)...), env(), nil, &out, &out)
		if !strings.Contains(out.String(), want) || want == valid && code != exitOK || want != valid && code != exitUsage {
			t.Errorf("%s: got status %d and %q, want %q", args, code, &out, want)
		}
	}
	if _, err := os.Stat(data); err == nil {
		t.Error("--check has created the data directory")
	}
}

func TestCheckSaysWhichFileItRead(t *testing.T) {
	file := configFile(t, "")
	for args, want := range map[string]string{"": "No file was read: name one with --config", "--config " + file: "Read " + file} {
		var out strings.Builder
		code := run(append([]string{"--check", "--data-dir", t.TempDir()}, strings.Fields(args)...), env(), nil, &out, &out)
		if code != exitOK || !strings.Contains(out.String(), want) {
			t.Errorf("%s: got status %d and %q, want %q", args, code, &out, want)
		}
	}
}

func TestNodeFindsItsOwnAddress(t *testing.T) {
	own := netip.MustParseAddr("192.0.2.1")
	here, there, lo := route{own, true}, route{own, false}, route{netip.MustParseAddr("127.0.0.1"), true}
	for _, c := range []struct {
		name, join string
		routes     [][]route
		want       string
	}{
		{"a server", "a:1 b:1", [][]route{{there}, {here}}, "b"},
		{"its own name is 127.0.1.1", "a:1 b:1", [][]route{{there}, {lo}}, "b"},
		{"an agent, and an unknown name", "a:1 b:1", [][]route{nil, {there}}, "192.0.2.1"},
		{"one name for all servers", "all:1", [][]route{{here, there}}, "192.0.2.1"},
		{"the first server of that name", "all:1", [][]route{{here}}, "192.0.2.1"},
		{"that name before its own", "all:1 me.example.com:1", [][]route{{here}, {here}}, "me.example.com"},
		{"that name before an alias", "all:1 b:1", [][]route{{here}, {here}}, "192.0.2.1"},
		{"only its own name", "me:1", [][]route{{here}}, "me"},
		{"only loopback", "localhost:1 127.0.0.1:1", [][]route{{lo}, {lo}}, ""},
	} {
		if got := ownAddress(strings.Fields(c.join), c.routes, "me", 2); got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestAccessIsClosedUnlessOpened(t *testing.T) {
	for args, want := range map[string]struct{ private, limited bool }{
		"":                     {false, false},
		"--key-file k":         {true, true},
		"--key-file k --agent": {true, false},
		"--key-file k --http-private=false --limit-agents=false":         {false, false},
		"--key-file k --config " + configFile(t, "limit-agents = false"): {true, false},
	} {
		o, _, err := parse(strings.Fields(args), env())
		if err != nil {
			t.Fatalf("%q: %v", args, err)
		}
		a := o.access
		if a.Plaintext != "loopback" || a.Break != "owner" || a.HTTPPrivate != want.private || a.LimitAgents != want.limited {
			t.Errorf("%q: got %+v; want loopback, owner and %+v", args, a, want)
		}
	}
}

func TestNodeRefusesAKeyThatAllUsersCanRead(t *testing.T) {
	key := filepath.Join(t.TempDir(), "key")
	err := os.WriteFile(key, nil, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		mode      os.FileMode
		args, pod string
		refused   bool
	}{
		{0o640, "", "", false},
		{0o644, "", "", true},
		{0o640, "--agent", "", false},
		{0o644, "--agent", "", true},
		{0o602, "--agent", "", true},
		{0o644, "--agent", "192.0.2.1", false},
		{0o644, "", "192.0.2.1", false},
	} {
		err := os.Chmod(key, c.mode)
		if err != nil {
			t.Fatal(err)
		}
		o, _, err := parse(append(strings.Fields(c.args), "--key-file", key), env("KUBERNETES_SERVICE_HOST", c.pod))
		if err == nil {
			err = o.validateAccess()
		}
		if (err != nil) != c.refused {
			t.Errorf("%+v: got %v", c, err)
		}
	}
}

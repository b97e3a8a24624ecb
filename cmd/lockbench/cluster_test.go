package main

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/conn/keys/keystest"
	"github.com/lockerd/lockerd/internal/test/loadgen"
	"github.com/lockerd/lockerd/systest/farm"
)

// The server refuses plaintext, so a client that succeeds has used TLS.
func TestClientsUseTheRightKey(t *testing.T) {
	p := &program{lockerd: filepath.Join(bin, "lockerd"), keys: true}
	f, err := p.start(t.Context(), farm.Options{Args: []string{"--plaintext", "off"}})
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	to := f.ports(f.Nodes)[0]
	if err := loadgen.DialerFor(0, 1, to).Once(t.Context(), &loadgen.NewOwner("u", "l").Take); err != nil {
		t.Errorf("a client of --keys: %v", err)
	}
	other := keystest.File(t, keys.Client, keys.New())
	for _, c := range []struct{ file, args, want string }{
		{filepath.Join(f.keyDir, "client.key"), "--connect " + to.Addr, ""},
		{"", "--connect " + to.Addr + " --proto 2", "needs a key"},
		{other, "--connect " + to.Addr, "not trusted"},
		{other + ".missing", "--connect " + to.Addr, "read the key file"},
		{other, "--servers 1", ""},
	} {
		t.Setenv("IPCLOCKER_KEY_FILE", c.file)
		code, _, errs := lockbench(t, strings.Fields("handoff --waiters 2 --for 20ms "+c.args)...)
		if (code == exitOK) != (c.want == "") || !strings.Contains(errs, c.want) {
			t.Errorf("%s with the key file %q: exit %d, %q; want the error %q", c.args, c.file, code, errs, c.want)
		}
	}
}

package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/options"
	"github.com/lockerd/lockerd/internal/settings/clientconfig"
)

func TestHeirKeepsItsClusterWhenTheConfigurationChanges(t *testing.T) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir := t.TempDir()
	file, socket := filepath.Join(dir, "client.toml"), filepath.Join(dir, "first")
	t.Setenv(clientconfig.Variable, file)
	check(os.WriteFile(file, []byte("servers = '"+socket+"'"), 0o600))
	opt, err := options.Parse([]string{"--lock", "a", "true"}, false)
	check(err)
	s := newRunState(opt)
	l, err := client.Adopt(s.locker, client.Grant{Locks: []string{"a"}, Fence: 1})
	check(err)
	defer l.Close()

	check(os.WriteFile(file, []byte("servers = ["), 0o600))
	var k will
	defer clientconfig.Pin(clientconfig.Config{})()
	check(k.decode(s.describe(l, os.Getpid()).encode()))
	heir, err := k.Open().Adopt(t.Context())
	check(err)
	defer heir.Close()
	if got := heir.PingStatus(t.Context()).Status; !strings.HasSuffix(got, socket) {
		t.Errorf("got %q, want the server %s", got, socket)
	}
}

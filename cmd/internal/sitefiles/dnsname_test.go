package sitefiles

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/internal/conn/keys"
)

func TestDNSNameReplacesTheNamesOfTheServers(t *testing.T) {
	dir, site := t.TempDir(), Site{Servers: []string{"lock1", "lock2", "lock3"}, Keys: []keys.Key{keys.New()}}
	for _, bad := range []string{"", "192.0.2.1", "lock2", "a b", `a"`, "locks:1751", "localhost"} {
		name, err := ParseDNSName(bad, site.Servers)
		if err == nil {
			t.Errorf("%q: got %q, want an error", bad, name)
		}
	}
	var err error
	site.DNSName, err = ParseDNSName(" Locks.Example.", site.Servers)
	if err == nil {
		err = site.Write(dir)
	}
	if err != nil {
		t.Fatal(err)
	}
	for file, want := range map[string]string{
		"server/lockerd.toml": "bootstrap-expect = 3\njoin = [\"locks.example:1754\"]",
		"agent/lockerd.toml":  `join = ["locks.example:1754"]`,
		"agent/client.toml":   `client.sock", "locks.example"]`,
		"client/client.toml":  `servers = ["locks.example"]`,
	} {
		b, err := os.ReadFile(filepath.Join(dir, file))
		if err != nil || !strings.Contains(string(b), want) || strings.Contains(string(b), "lock1") {
			t.Errorf("%s: got %v and\n%s", file, err, b)
		}
	}
}

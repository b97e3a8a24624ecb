package sitefiles

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/settings/clientconfig"
)

var typed = map[string]string{
	"a|b|c": "[a b c]", "a,b,|c": "[a b c]", "a:b:c": "[a b c]", "\ufeffA.\r\nb\u00a0c\r": "[a b c]",
	"192.0.2.1|[2001:DB8::1]|2001:db8::2": "[192.0.2.1 2001:db8::1 2001:db8::2]",

	"a||c": "empty", ",": "missing", "a|A": "twice", "a:1751": "has a port", "localhost": "other hosts", "0.0.0.0": "other hosts",
	"root@a": "neither", "http://a": "neither", `a"`: "neither", "3": "neither", "192.0.2.300": "neither", "a b c d e f g h i j": "at most 9",
}

func TestServersAsPeopleTypeThem(t *testing.T) {
	for args, want := range typed {
		if got := fmt.Sprint(ParseServers(strings.Split(args, "|"))); !strings.Contains(got, want) {
			t.Errorf("%q: got %s, want %s", args, got, want)
		}
	}
}

func FuzzParseServers(f *testing.F) {
	for args := range typed {
		f.Add(args)
	}
	f.Fuzz(func(t *testing.T, args string) {
		hosts, _ := ParseServers(strings.Split(args, "|"))
		for _, h := range hosts {
			if err := clientconfig.CheckServer(h); err != nil || strings.Trim(h, "abcdefghijklmnopqrstuvwxyz0123456789_-.:") != "" {
				t.Errorf("accepted %q: %v", h, err)
			}
		}
	})
}

func TestFoldersArePrivateAndHaveNoHigherKey(t *testing.T) {
	dir := t.TempDir()
	if err := (Site{Servers: []string{"a"}, Keys: []keys.Key{keys.New()}}).Write(dir); err != nil {
		t.Fatal(err)
	}
	paths, _ := filepath.Glob(dir + "/*/*")
	var got []string
	for _, path := range paths {
		if info, err := os.Stat(path); err != nil || info.Mode()&0o077 != 0 {
			t.Errorf("other users can read %s: %v", path, err)
		}
		if list, err := keys.ReadFile(path); err == nil {
			got = append(got, filepath.Base(filepath.Dir(path))+":"+list[0].Role().String())
		}
	}
	if want := "[agent:agent agent:client client:client server:client server:server]"; fmt.Sprint(got) != want {
		t.Errorf("got the keys %v, want %s", got, want)
	}
}

func TestExistingFolderStopsAllWriting(t *testing.T) {
	for _, role := range []string{"server", "agent", "client"} {
		dir := t.TempDir()
		if err := os.MkdirAll(filepath.Join(dir, role, "old"), 0o700); err != nil {
			t.Fatal(err)
		}
		err := Site{Servers: []string{"a"}, Keys: []keys.Key{keys.New()}}.Write(dir)
		if left, _ := filepath.Glob(dir + "/*/*"); err == nil || len(left) != 1 || filepath.Base(left[0]) != "old" {
			t.Errorf("%s exists: got %v and %q, want an error and no change", role, err, left)
		}
	}
}

func TestOnlyServersGetReplaceAfter(t *testing.T) {
	dir, site := t.TempDir(), Site{Servers: []string{"a", "b", "c"}, Keys: []keys.Key{keys.New()}}
	if err := errors.Join(site.ReplaceAfter.Set("2 min"), site.Write(dir)); err != nil {
		t.Fatal(err)
	}
	for role, want := range map[string]bool{"server": true, "agent": false} {
		b, err := os.ReadFile(filepath.Join(dir, role, "lockerd.toml"))
		if err != nil || strings.Contains(string(b), "\nreplace-after = \"2m0s\"\n") != want {
			t.Errorf("%s: got %v and\n%s", role, err, b)
		}
	}
}

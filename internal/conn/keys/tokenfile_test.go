package keys_test

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/conn/keys/keystest"
)

func bearer(t *testing.T, expires time.Time, list ...keys.Key) (keys.Token, *keys.Credentials) {
	t.Helper()
	token, files := keystest.TokenFile(t, keys.Admin, "ann", expires, list...)
	c, err := keys.Load(files, keys.Identity{})
	if err != nil {
		t.Fatal(err)
	}
	return token, c
}

func TestTokenFileProvesItsTokenButNoNode(t *testing.T) {
	old, next := keys.New(), keys.New()
	token, mine := bearer(t, time.Now().Add(-time.Hour), next) // an expired file must still connect, to release its locks
	for _, role := range []keys.Role{keys.Server, keys.Agent} {
		_, accepted, err := meet(t, mine, keystest.Load(t, role, old, next), keys.Client, keys.Agent)
		if err != nil {
			t.Fatalf("at a %v in a rotation: %v", role, err)
		}
		if p := accepted.Peer(); p.Role != keys.Client || p.Token == nil || p.Token.ID != token.ID || p.Token.Role != keys.Admin || p.Token.Name != "ann" {
			t.Errorf("got %+v, want a client with %v", p, token)
		}
	}
	_, other := bearer(t, time.Now().Add(time.Hour), next)
	for name, c := range map[string]struct {
		client, server *keys.Credentials
		least          keys.Role
	}{
		"at the peer port":        {mine, keystest.Load(t, keys.Server, next), keys.Agent},
		"after its key is gone":   {mine, keystest.Load(t, keys.Server, old), keys.None},
		"as a server, for a key":  {keystest.Load(t, keys.Client, next), other, keys.None},
		"as a server, for a file": {mine, other, keys.None},
	} {
		if _, _, err := meet(t, c.client, c.server, c.least, keys.None); !keys.Refused(err) {
			t.Errorf("%s: got %v, want a refusal", name, err)
		}
	}
}

func TestOnlyTheServerKeySignsTokenFiles(t *testing.T) {
	server := keys.New()
	agent, _ := server.For(keys.Agent)
	for _, c := range []struct {
		key        keys.Key
		role, name string
	}{{agent, "client", "ann"}, {server, "server", "ann"}, {server, "client", "root"}, {server, "client", "a b"}, {server, "client", "a\nb"}, {server, "client", ""}} {
		if _, _, err := keys.SignTokenFile([]keys.Key{c.key}, c.role, c.name, time.Now()); err == nil {
			t.Errorf("%v has signed a file for %q as %s", c.key, c.name, c.role)
		}
	}
}

func TestTokenFileMustBePrivateOutsideAPod(t *testing.T) {
	_, files := keystest.TokenFile(t, "client", "ann", time.Now(), keys.New())
	for _, pod := range []string{"", "192.0.2.1"} {
		t.Setenv("KUBERNETES_SERVICE_HOST", pod)
		for mode, isPrivate := range map[os.FileMode]bool{0o600: true, 0o400: true, 0o640: false, 0o604: false} {
			if err := os.Chmod(files.Cert, mode); err != nil {
				t.Fatal(err)
			}
			_, err := keys.Load(files, keys.Identity{})
			if (err == nil) != (isPrivate || pod != "") || err != nil && !strings.Contains(err.Error(), "chmod 600") {
				t.Errorf("mode %o, pod %q: got %v", mode, pod, err)
			}
		}
	}
}

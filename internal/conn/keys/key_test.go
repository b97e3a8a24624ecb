package keys

import (
	"bytes"
	"crypto/x509"
	"encoding/hex"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// fixed is the server key whose secret has the bytes 0 to 31.
func fixed() Key {
	secret := make([]byte, secretSize)
	for i := range secret {
		secret[i] = byte(i)
	}
	return newKey(Server, secret, Key{}.public)
}

func lower(t testing.TB, k Key, role Role) Key {
	t.Helper()
	derived, err := k.For(role)
	if err == nil {
		derived, err = parseLine(derived.Line()) // keeps only what its file has
	}
	if err != nil {
		t.Fatal(err)
	}
	return derived
}

// Key files of users must go on working, so the derivation can never change. The expected
// values were computed with OpenSSL.
func TestDerivationIsFixed(t *testing.T) {
	k := fixed()
	for _, c := range []struct{ what, got, want string }{
		{"line", k.Line(), "lockerd-server-key-1.AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh9jDc0p"},
		{"id", k.ID(), "86671baa"},
		{"agent secret", hex.EncodeToString(k.secretOf(Agent)), "354928430e9e1e0b5ce731bacde79d36e206616f7cf129ea145a672396a18f90"},
		{"client secret", hex.EncodeToString(k.secretOf(Client)), "14f8df9b64b628dd64dd0804b68934c7d62960ab2452268cee6e215affe9c150"},
		{"gossip key", hex.EncodeToString(k.Gossip()), "07f5c7f5c92d586d559df64681a2312f9c77a1e4e2e320a47e03211d0157dd3b"},
		{"end of the client's line", lower(t, k, Client).Line()[230:], "q9SF0hPSE_GWQ"},
	} {
		if c.got != c.want {
			t.Errorf("%s: got %s, want %s", c.what, c.got, c.want)
		}
	}
}

func TestDerivedKeysHaveOnlyTheirOwnRights(t *testing.T) {
	server := New()
	agent, client := lower(t, server, Agent), lower(t, server, Client)
	if agent.ID() != server.ID() || client.ID() != server.ID() || New().ID() == server.ID() {
		t.Errorf("got the ids %s, %s and %s; want one id for these three only", server.ID(), agent.ID(), client.ID())
	}
	if lower(t, agent, Client).Line() != client.Line() || !bytes.Equal(agent.Gossip(), server.Gossip()) || client.Gossip() != nil {
		t.Error("want the same client key and gossip key from a server key and an agent key, and no gossip key from a client key")
	}
	for _, k := range []Key{agent, client} {
		if _, err := k.For(k.role + 1); err == nil {
			t.Errorf("%v has derived a higher key", k)
		}
		if _, err := k.Sign(Admin, "ann", time.Now()); err == nil {
			t.Errorf("%v has signed a token", k)
		}
		// The owner of a lower key can derive a CA from its own secret, and sign a certificate that
		// names a higher role. That certificate must get no role.
		forger := k
		forger.role, forger.public[k.role+1] = k.role+1, nil
		forger = newKey(forger.role, forger.secret, forger.public)
		cert, err := forger.issue(Identity{Role: k.role + 1})
		if err != nil {
			t.Fatal(err)
		}
		leaf, err := x509.ParseCertificate(cert.Certificate[0])
		if err != nil {
			t.Fatal(err)
		}
		if got := server.roleOf(leaf); got != None {
			t.Errorf("a certificate from the secret of %v has the role %v, want none", k, got)
		}
	}
	if text := fmt.Sprintf("%v %s %+v", server, server, server); strings.Contains(text, server.Line()[25:35]) || strings.Contains(text, fmt.Sprint(server.secret)) {
		t.Errorf("a printed key shows its secret: %s", text)
	}
}

func TestKeyFilesAsPeopleSaveThem(t *testing.T) {
	a, b := fixed().Line(), New().Line()
	for text, want := range map[string]string{
		a:                                        "1",
		"\ufeff" + a + "\r\n" + b + "\r\n":       "2",
		a + "\r" + b:                             "2",
		"# old\n\n  " + a + "\t# 2026\n" + a:     "1",
		`"` + a + `"` + "\u00a0\n":               "1",
		"# caf\xe9\n" + a:                        "1",
		"":                                       "has no key",
		"\xff\xfel\x00o\x00":                     "UTF-16",
		a[:len(a)-1]:                             "line 1: the key is incomplete",
		"\n" + a[:30] + "_" + a[31:]:             "line 2: the key is incomplete or was changed",
		a + b:                                    "two keys",
		a[:40] + "\n" + a[40:]:                   "incomplete",
		"-----BEGIN CERTIFICATE-----\n":          "PEM",
		tokenPrefix + "x":                        "a token",
		"secret":                                 "not a cluster key",
		strings.Repeat("x", maxFile+1):           "longer than",
		a + "\n" + lower(t, New(), Agent).Line(): "one role",
		strings.Join([]string{a, b, New().Line(), New().Line(), New().Line()}, "\n"): "at most 4 keys",
	} {
		path := filepath.Join(t.TempDir(), "k")
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		list, err := ReadFile(path)
		got := fmt.Sprint(len(list))
		if err != nil {
			got = strings.ReplaceAll(err.Error(), path, "")
		}
		if !strings.Contains(got, want) || (err == nil) != (len(want) == 1) || strings.Contains(got, a[22:29]) {
			t.Errorf("%.80q: got %q, want %q and no secret", text, got, want)
		}
	}
	if _, err := ReadFile(a); err == nil || strings.Contains(err.Error(), a[22:]) {
		t.Errorf("a key in place of a file's name: got %v, want an error without the key", err)
	}
}

func FuzzKeyFile(f *testing.F) {
	f.Add([]byte(fixed().Line() + "\r\n# comment"))
	f.Add([]byte(lower(f, fixed(), Client).Line()))
	f.Fuzz(func(t *testing.T, text []byte) {
		list, err := parseFile("f", text)
		if (err == nil) != (len(list) > 0) || len(list) > MaxKeys {
			t.Fatalf("got %d keys and %v", len(list), err)
		}
		for _, k := range list {
			if !bytes.Contains(text, []byte(k.Line())) {
				t.Fatalf("%v is not in the file", k)
			}
		}
	})
}

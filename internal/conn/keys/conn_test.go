package keys_test

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/conn/keys/keystest"
)

// sockets returns the two ends of a connection.
func sockets(t testing.TB) (near, far net.Conn) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer ln.Close()
	near, err = net.Dial("tcp", ln.Addr().String())
	must(t, err)
	far, err = ln.Accept()
	must(t, err)
	t.Cleanup(func() { near.Close(); far.Close() })
	return near, far
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// meet connects a client to a server. Each side demands a role of the other one.
func meet(t testing.TB, client, server *keys.Credentials, ofClient, ofServer keys.Role) (near, far *keys.Conn, err error) {
	a, b := sockets(t)
	accepted := make(chan error)
	go func() {
		var err error
		far, err = server.Accept(t.Context(), b, ofClient)
		accepted <- err
	}()
	near, err = client.Connect(t.Context(), a, ofServer)
	err = errors.Join(err, <-accepted)
	return near, far, err
}

func TestBothSidesCheckTheRole(t *testing.T) {
	k := keys.New()
	roles := []keys.Role{keys.Client, keys.Agent, keys.Server}
	for _, has := range roles {
		for _, needs := range roles {
			mine, other := keystest.Load(t, has, k), keystest.Load(t, keys.Server, k)
			_, far, err := meet(t, mine, other, needs, keys.Server)
			if (err == nil) != (has >= needs) || err == nil && far.Peer() != (keys.Peer{Role: has, Name: "a " + has.String(), Key: k.ID()}) {
				t.Errorf("a %v connects where a %v is needed: got %v", has, needs, err)
			}
			if _, _, err := meet(t, other, mine, keys.Server, needs); (err == nil) != (has >= needs) || err != nil && !keys.Refused(err) {
				t.Errorf("a %v answers where a %v is needed: got %v", has, needs, err)
			}
		}
	}
}

func TestAnySharedKeyIsEnough(t *testing.T) {
	old, next := keys.New(), keys.New()
	files := [][]keys.Key{{old}, {old, next}, {next, old}, {next}}
	for i, mine := range files {
		for j, yours := range files {
			_, _, err := meet(t, keystest.Load(t, keys.Client, mine...), keystest.Load(t, keys.Server, yours...), keys.Client, keys.Server)
			if shared := i+j != 3 || i*j != 0; (err == nil) != shared {
				t.Errorf("a client with %v, a server with %v: got %v", mine, yours, err)
			}
		}
	}
}

// The server must refuse bad clients by itself. These clients skip their own check of the server,
// which would otherwise end the handshake first.
func TestServerRefusesUntrustedClients(t *testing.T) {
	server := keystest.Load(t, keys.Server, keys.New())
	f := keystest.NewSite(t).Issue(t, t.TempDir(), "stranger", "lockerd-server")
	foreign, err := tls.LoadX509KeyPair(f.Cert, f.CertKey)
	must(t, err)
	for want, cfg := range map[string]*tls.Config{
		"no certificate":       {InsecureSkipVerify: true},
		"not from one of the":  {InsecureSkipVerify: true, Certificates: []tls.Certificate{foreign}},
		"unsupported versions": {InsecureSkipVerify: true, MaxVersion: tls.VersionTLS12},
	} {
		a, b := sockets(t)
		done := make(chan struct{})
		go func() { _, _ = io.ReadAll(tls.Client(a, cfg)); close(done) }()
		if _, err := server.Accept(t.Context(), b, keys.Client); err == nil || !strings.Contains(err.Error(), want) {
			t.Fatalf("got %v, want %q", err, want)
		}
		<-done
	}
}

func TestOtherProgramsCanCheckANode(t *testing.T) {
	k := keys.New()
	text, err := k.Authorities()
	must(t, err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(text)
	node, err := keys.Load(keys.Files{Keys: keystest.File(t, keys.Agent, k)}, keys.Identity{Name: "caf\xe9", Hosts: []string{"", "b\xfcro", "a..b", "lock1"}})
	must(t, err)
	a, b := sockets(t)
	accepted := make(chan error)
	go func() { _, err := node.Accept(t.Context(), b, keys.None); accepted <- err }()
	must(t, tls.Client(a, &tls.Config{RootCAs: roots, ServerName: "lock1"}).Handshake())
	must(t, <-accepted)
}

// The test simulates a wrong clock with a synctest bubble, whose time begins in the year 2000.
func TestClocksMatterOnlyForOwnCertificatesAndTokens(t *testing.T) {
	k, site := keys.New(), keystest.NewSite(t)
	today := keystest.Load(t, keys.Server, k)
	own := site.Issue(t, t.TempDir(), "n1", "lockerd-server")
	token, err := k.Sign(keys.Admin, "ann", time.Now().Add(time.Hour))
	must(t, err)
	synctest.Test(t, func(t *testing.T) {
		early := keystest.Load(t, keys.Server, k)
		for _, later := range []time.Duration{0, 200 * 365 * 24 * time.Hour} {
			time.Sleep(later)
			if _, _, err := meet(t, today, early, keys.Server, keys.Server); err != nil {
				t.Errorf("in the year %d: %v", time.Now().Year(), err)
			}
			if _, err := keys.Load(own, keys.Identity{}); err == nil || !strings.Contains(err.Error(), "current time") {
				t.Errorf("an own certificate in the year %d: got %v, want an error that names the clock", time.Now().Year(), err)
			}
			if _, err := early.CheckToken(token.Text()); (err == nil) != (later == 0) {
				t.Errorf("a token in the year %d: got %v", time.Now().Year(), err)
			}
		}
	})
}

func TestReloadClosesTheConnectionsOfARemovedKey(t *testing.T) {
	old, next := keys.New(), keys.New()
	path := keystest.File(t, keys.Server, old, next)
	server, err := keys.Load(keys.Files{Keys: path}, keys.Identity{})
	must(t, err)
	var conns []*keys.Conn
	for _, k := range []keys.Key{old, old, next} {
		_, far, err := meet(t, keystest.Load(t, keys.Client, k), server, keys.Client, keys.Server)
		must(t, err)
		conns = append(conns, far)
	}
	conns[1].Exempt()
	must(t, os.WriteFile(path, []byte("half a k"), 0o600))
	if _, err := server.Reload(); err == nil || len(server.Keys()) != 2 {
		t.Fatalf("a damaged file: got %v and the keys %v, want an error and the old keys", err, server.Keys())
	}
	keystest.Write(t, path, keys.Server, next)
	_, err = server.Reload()
	must(t, err)
	server.CloseUntrusted()
	for i, c := range conns {
		if _, err := c.Write([]byte("x")); (err != nil) != (i == 0) {
			t.Errorf("connection %d: got %v, want only the first one closed", i, err)
		}
	}
}

func TestOwnCertificates(t *testing.T) {
	site, k := keystest.NewSite(t), keys.New()
	dir := t.TempDir()
	files := site.Issue(t, dir, "n1", "lockerd-server")
	files.Keys = keystest.File(t, keys.Agent, k)
	server, err := keys.Load(files, keys.Identity{Role: keys.Server})
	must(t, err)
	client, err := keys.Load(site.Issue(t, t.TempDir(), "ann", "lockerd-client"), keys.Identity{})
	must(t, err)
	_, far, err := meet(t, client, server, keys.Client, keys.Server)
	if must(t, err); far.Peer() != (keys.Peer{Role: keys.Client, Name: "ann"}) {
		t.Errorf("got %+v, want the client ann", far.Peer())
	}
	if _, _, err := meet(t, client, server, keys.Agent, keys.Server); err == nil {
		t.Error("a client's certificate has passed for an agent's")
	}
	if _, _, err := meet(t, keystest.Load(t, keys.Agent, k), server, keys.Client, keys.None); err == nil {
		t.Error("the key for gossip has passed for a certificate")
	}

	site.Issue(t, dir, "n1", "lockerd-server")
	if _, err := server.Reload(); err != nil || server.CloseUntrusted() != 0 {
		t.Errorf("a renewed certificate: got %v, want all connections to stay", err)
	}
	keystest.NewSite(t).Issue(t, dir, "n1", "lockerd-server")
	if _, err := server.Reload(); err != nil || server.CloseUntrusted() != 1 {
		t.Errorf("another authority: got %v, want the connection closed", err)
	}

	mixed := site.Issue(t, t.TempDir(), "n1", "lockerd-server")
	mixed.CA = files.CA
	for want, f := range map[string]keys.Files{
		"names no role":           site.Issue(t, t.TempDir(), "n1", "sales"),
		"needs OU=lockerd-server": site.Issue(t, t.TempDir(), "n1", "lockerd-agent"),
		"unknown authority":       mixed,
		"three files":             {CA: files.CA},
		"does not match":          {Cert: files.Cert, CertKey: mixed.CertKey, CA: files.CA},
		"no certificate in PEM":   {Cert: files.Cert, CertKey: files.CertKey, CA: files.Keys},
		"for the role agent":      {Keys: files.Keys},
	} {
		if _, err := keys.Load(f, keys.Identity{Role: keys.Server}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestTokens(t *testing.T) {
	k, later := keys.New(), time.Now().Add(time.Hour)
	node := keystest.Load(t, keys.Agent, keys.New(), k)
	sign := func(k keys.Key, role string, end time.Time) keys.Token {
		token, err := k.Sign(role, strings.Repeat(`"`, 255), end)
		must(t, err)
		return token
	}
	good := sign(k, keys.Reader, later)
	if got, err := node.CheckToken(" " + good.Text() + "\r\n"); err != nil || got.Role != keys.Reader || got.ID != good.ID {
		t.Errorf("got %+v, %v; want the reader's token", got, err)
	}
	admin := sign(k, keys.Admin, later).Text()
	for text, want := range map[string]string{
		sign(k, keys.Admin, time.Now()).Text():                                                    "has expired",
		sign(keys.New(), keys.Admin, later).Text():                                                "which this node does not have",
		admin[:strings.LastIndex(admin, ".")] + good.Text()[strings.LastIndex(good.Text(), "."):]: "not a whole token",
		"x":      "not a whole token",
		k.Line(): "a key, not a token",
	} {
		if _, err := node.CheckToken(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	bearer, err := good.Credentials()
	must(t, err)
	if _, far, err := meet(t, bearer, node, keys.None, keys.Agent); err != nil || far.Peer().Role != keys.None {
		t.Errorf("the bearer connects to a node: got %v", err)
	}
	for _, other := range []*keys.Credentials{keystest.Load(t, keys.Client, k), keystest.Load(t, keys.Server, keys.New())} {
		if _, _, err := meet(t, bearer, other, keys.None, keys.Agent); err == nil {
			t.Errorf("the bearer would send its token to the owner of %v", other.Keys())
		}
	}
}

func FuzzToken(f *testing.F) {
	k := keys.New()
	node := keystest.Load(f, keys.Agent, k)
	token, err := k.Sign(keys.Reader, "ann", time.Now().Add(time.Hour))
	must(f, err)
	f.Add(token.Text())
	f.Fuzz(func(t *testing.T, text string) {
		if got, err := node.CheckToken(text); err == nil && (got.ID != token.ID || got.Role != token.Role || got.Expires != token.Expires) {
			t.Fatalf("accepted %+v, which was never signed", got)
		}
	})
}

// BenchmarkHandshake measures both sides together, with the TCP connection.
func BenchmarkHandshake(b *testing.B) {
	k := keys.New()
	client, server := keystest.Load(b, keys.Client, k), keystest.Load(b, keys.Server, k)
	for b.Loop() {
		near, far, err := meet(b, client, server, keys.Client, keys.Server)
		must(b, err)
		must(b, errors.Join(near.Close(), far.Close()))
	}
}

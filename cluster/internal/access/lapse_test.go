package access

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/conn/keys/keystest"
)

func TestVerdictLastsTwoSecondsAndDoubtIsNone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		state, outage := api.TokenValid, error(nil)
		a := Open(Cluster{TokenFiles: func(context.Context, keys.TokenID) ([]api.TokenFile, error) {
			return []api.TokenFile{{State: state}}, outage
		}}, hclog.NewNullLogger())
		c := Caller{file: &keys.Token{ID: 1, Role: keys.Admin, Expires: time.Now().Unix() + 60}}
		want := func(text string, denied bool) {
			t.Helper()
			got, err := a.WithAccess(t.Context(), c, "test")
			if got.IsAdmin() != (text == "") || IsDenied(err) != denied || err != nil && !strings.Contains(err.Error(), text) {
				t.Errorf("got %v, %v; want %q", got, err, text)
			}
		}
		want("", false)
		outage = errors.New("no leader")
		want("", false)
		time.Sleep(2 * time.Second)
		want("no leader", false)
		outage = nil
		want("", false)
		state = api.TokenRevoked
		time.Sleep(2 * time.Second)
		want("is revoked", true)
		outage = errors.New("no leader")
		time.Sleep(time.Minute)
		want("has expired", true)
		for id := range a.verdicts.Range {
			t.Errorf("the outdated verdict on %v is still kept", id)
		}
	})
}

func TestAfterALapseOnlyThePasswordReachesAHold(t *testing.T) {
	token := keys.Token{Role: keys.Admin, Name: "ann"}
	file, key := Caller{file: &token}.bearing(token), Caller{Role: "client", User: "ann", refusedKey: true}
	id, seal, locks := schema.RequestID{1}, schema.Seal{2}, []string{"x"}
	for name, c := range map[string]struct {
		hold          schema.Acquire
		sent          OwnerRequest
		byFile, byKey bool
	}{
		"its id":               {schema.Acquire{Proven: true}, OwnerRequest{ID: id}, true, true},
		"only its name":        {schema.Acquire{Proven: true}, OwnerRequest{}, false, false},
		"another id":           {schema.Acquire{Proven: true}, OwnerRequest{ID: schema.RequestID{9}}, false, false},
		"a stated user":        {schema.Acquire{}, OwnerRequest{ID: id}, false, true},
		"the same, other id":   {schema.Acquire{}, OwnerRequest{ID: schema.RequestID{9}}, false, false},
		"a script's secret":    {schema.Acquire{Proven: true, PublicID: true, HolderSeal: seal}, OwnerRequest{ID: id, Seal: seal}, true, true},
		"only that secret":     {schema.Acquire{Proven: true, PublicID: true, HolderSeal: seal}, OwnerRequest{Seal: seal}, true, true},
		"a secret for no id":   {schema.Acquire{Proven: true}, OwnerRequest{Seal: seal}, false, false},
		"a script's public id": {schema.Acquire{Proven: true, PublicID: true, HolderSeal: seal}, OwnerRequest{ID: id}, false, false},
		"another's public id":  {schema.Acquire{Proven: true, PublicID: true, User: "bob"}, OwnerRequest{ID: id}, false, false},
	} {
		a, m := newControl(t, Config{}, hclog.NewNullLogger())
		m.apply(schema.UseFormat{Format: schema.LatestFormat})
		c.hold.Owner, c.hold.Locks, c.hold.ID, c.hold.Process = "w1_7_ann", locks, id, schema.Process{Host: "w1", PID: 7}
		c.sent.Owner, c.sent.Fence = c.hold.Owner, m.apply(c.hold).Fence
		byFile, _, _ := a.IsHolder(t.Context(), file, c.sent)
		byKey, _, _ := a.IsHolder(t.Context(), key, c.sent)
		if byFile != c.byFile || byKey != c.byKey {
			t.Errorf("%s: a file passes: %v, the key: %v; want %v, %v", name, byFile, byKey, c.byFile, c.byKey)
		}
	}
}

// distantConn pretends to come from an address.
type distantConn struct {
	net.Conn
	from string
}

func (c distantConn) RemoteAddr() net.Addr {
	return net.TCPAddrFromAddrPort(netip.AddrPortFrom(netip.MustParseAddr(c.from), 1))
}

func TestClientKeyIsRefusedAndListedOnlyFromOtherHosts(t *testing.T) {
	key := keys.New()
	config := Config{KeyFile: keystest.File(t, keys.Server, key), RefuseClientKey: true}
	a, _ := newControl(t, config, hclog.NewNullLogger())
	for _, c := range []struct {
		role    keys.Role
		from    string
		refused bool
	}{{keys.Client, "127.0.0.1", false}, {keys.Agent, "198.51.100.1", false}, {keys.Server, "198.51.100.2", false}, {keys.Client, "198.51.100.3", true}} {
		near, far := net.Pipe()
		creds := keystest.Load(t, c.role, key)
		go func() {
			if conn, err := creds.Connect(t.Context(), far, keys.Agent); err == nil {
				_, _ = conn.Write([]byte("x"))
			}
			far.Close()
		}()
		conn := a.ClientPort().Secure(distantConn{near, c.from})
		if _, err := conn.Read(make([]byte, 1<<12)); err != nil {
			t.Fatal(err)
		}
		conn.Close()
		who := a.ClientOf(conn)
		why, _ := a.CheckAccess(t.Context(), who)
		if (why != "") != c.refused || (CallerOf(conn).Role == "none") != c.refused || a.MayConnect(who, "") != nil {
			t.Errorf("%+v: got %v, with the lapse %q", c, who, why)
		}
		if rest, _ := a.WithAccess(t.Context(), CallerOf(conn), "test"); (rest.User == "") != c.refused {
			t.Errorf("%+v: the HTTP port takes the caller for %v", c, rest)
		}
		counted := a.Refusals(BadToken)
		if c.refused && (!IsDenied(a.DenyLapsed(who, "test", why)) || a.RefuseLapsed(who, "test", why) == nil || a.Refusals(BadToken) != counted) {
			t.Error("a job's retries must be refused, and fire no alert")
		}
		if c.refused && IsDenied(a.RefuseLapsed(who, "test", why)) {
			t.Error("the refusal is final, so a job would fail while its agent restarts")
		}
	}
	if list, dropped := a.KeyUsers(); len(list) != 1 || list[0].Address != "198.51.100.3" || !dropped.IsZero() {
		t.Errorf("got the users %v, want only the distant client", list)
	}
	for i := range maxKeyUsers {
		a.keyUsers.note(strconv.Itoa(i), netip.Addr{})
	}
	if list, dropped := a.KeyUsers(); len(list) != maxKeyUsers || dropped.IsZero() {
		t.Errorf("got %d users, complete since %v; want a full list that admits its gap", len(list), dropped)
	}
	for _, useless := range []Config{{KeyFile: "k", Plaintext: "any"}, {}, {KeyFile: "k", TLSCA: "ca"}} {
		if useless.RefuseClientKey = true; useless.Check() == nil {
			t.Errorf("%+v is accepted", useless)
		}
	}
	if config.Policy(nil) == (Config{}).Policy(nil) {
		t.Error("nodes cannot notice that only some refuse the key")
	}
}

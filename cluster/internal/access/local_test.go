package access

import (
	"net"
	"os"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/conn/keys/keystest"
)

func TestTheKernelOverrulesAStatedUser(t *testing.T) {
	const uid = 54_399 // has no name
	for _, c := range []struct {
		caller        Caller
		uid           uint32
		user, account string
	}{
		{Caller{}, uid, "uid54399", "uid54399"},
		{Caller{User: "bob"}, uid, "uid54399", "uid54399"},
		{Caller{User: "deploy", named: true}, uid, "deploy", "uid54399"},
		{Caller{}, 0, "bob", ""},
		{Caller{}, uint32(os.Getuid()), "bob", ""},
		{Caller{}, overflowUID, "bob", ""},
	} {
		if got := c.caller.withUID(c.uid).Claiming("bob"); got.User != c.user || got.Account != c.account {
			t.Errorf("%+v with uid %d: got %+v, want the user %q and the account %q", c.caller, c.uid, got, c.user, c.account)
		}
	}
}

func TestOnlyClientsWithoutTheNewestKeyAreListed(t *testing.T) {
	old, next := keys.New(), keys.New()
	a, err := New(t.Context(), Config{KeyFile: keystest.File(t, keys.Server, old, next)}, keys.Identity{Role: keys.Server}, Cluster{}, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	for i, has := range [][]keys.Key{{next}, {old, next}, {old}} {
		creds := keystest.Load(t, keys.Client, has...)
		near, err := net.Dial("tcp", ln.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		go func() {
			defer near.Close()
			conn, err := creds.Connect(t.Context(), near, keys.Server)
			if err == nil {
				_, _ = conn.Write([]byte("x")) // the server reports a failure
			}
		}()
		far, err := a.ClientPort().Listener(ln).Accept()
		if err == nil {
			_, err = far.Read(make([]byte, 1))
			far.Close()
		}
		if got := a.OldKeyUses(); err != nil || len(got) != i/2 {
			t.Errorf("after a client with %v: got %v, %v", has, got, err)
		}
	}
}

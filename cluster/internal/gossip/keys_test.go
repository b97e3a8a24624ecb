package gossip

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/memberlist"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

// keyed is a gossip member with keys. The id of each key is one letter.
type keyed struct {
	*Gossip
	ids   atomic.Value // string
	heard atomic.Int32 // the pid in the latest report of a death
	addr  string
	stop  func()
}

func startKeyed(t *testing.T, id, ids string, insecure bool, join *keyed) *keyed {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	k := &keyed{}
	k.ids.Store(ids)
	c := Config{
		Log: hclog.NewNullLogger(), Context: ctx, ID: id, Bind: "127.0.0.1:0", Insecure: insecure,
		Cluster: func() string { return "c" }, ServerIDs: func() []string { return nil }, Deaths: func() []schema.ProcessGone { return nil },
		Heard: func(gone schema.ProcessGone) { k.heard.Store(gone.Process.PID) },
		Self: func() Member {
			return Member{ID: id, Name: id, Addr: id + ":1", Keys: k.ids.Load().(string), Insecure: insecure}
		},
	}
	if ids != "" {
		c.Keys = func() (list []Key) {
			for _, id := range strings.Fields(k.ids.Load().(string)) {
				list = append(list, Key{id, bytes.Repeat([]byte(id), 32)})
			}
			return list
		}
	}
	if join != nil {
		c.Join = []string{join.addr}
	}
	var err error
	if k.Gossip, err = Open(c); err != nil {
		t.Fatal(err)
	}
	k.addr = k.list.Load().LocalNode().Address()
	var running sync.WaitGroup
	running.Go(k.Run)
	k.stop = sync.OnceFunc(func() { k.Close(); cancel(); running.Wait() })
	t.Cleanup(k.stop)
	return k
}

var lastPID atomic.Int32

// awaitTalk waits until all members know each other's keys, and each member has received a datagram
// from every other.
func awaitTalk(t *testing.T, all ...*keyed) {
	t.Helper()
	for _, from := range all {
		gone := schema.ProcessGone{Process: schema.Process{PID: lastPID.Add(1)}}
		testwait.Within(t, 2*time.Minute, "a message of "+from.ID, func() error {
			for _, to := range all {
				if to == from || to.heard.Load() == gone.Process.PID && slices.ContainsFunc(to.All(), func(m Member) bool { return m.ID == from.ID && m.Keys == from.ids.Load() }) {
					continue
				}
				return errors.Join(fmt.Errorf("%s knows %+v", to.ID, to.All()), from.list.Load().SendToAddress(memberlist.Address{Addr: to.addr, Name: to.ID}, encoded(gone)))
			}
			return nil
		})
	}
}

func TestMembersTalkAtEveryStepOfARotation(t *testing.T) {
	t.Parallel()
	a := startKeyed(t, "a", "x", false, nil)
	all := []*keyed{a, startKeyed(t, "b", "x", false, a), startKeyed(t, "c", "y x", false, a)}
	awaitTalk(t, all...)
	for _, ids := range []string{"y x", "y", "y z", "z"} {
		for _, k := range all {
			k.ids.Store(ids)
			k.Rekey()
			awaitTalk(t, all...)
		}
	}
}

func TestMembersTalkAtEveryStepToTheFirstKey(t *testing.T) {
	t.Parallel()
	a := startKeyed(t, "a", "", false, nil)
	b := startKeyed(t, "b", "x", true, a)
	// Start "c" only after "b" has found "a". The members here have no list of servers, so "b"
	// stops looking for "a" once it has met any member.
	awaitTalk(t, a, b)
	c := startKeyed(t, "c", "x", true, b)
	awaitTalk(t, a, b, c)
	before := b.list.Load()
	a.stop()
	testwait.Within(t, 2*time.Minute, "encryption", func() error {
		if b.list.Load() == before {
			return errors.New("b sends plaintext")
		}
		return nil
	})
	a = startKeyed(t, "late", "", false, b)
	awaitTalk(t, a, b, c)
	a.stop()
	awaitTalk(t, startKeyed(t, "strict", "x", false, b), b, c)
}

func TestServerMovesOnlyAfterItsProof(t *testing.T) {
	var honest atomic.Value
	honest.Store("old:1")
	g, err := Open(Config{
		Log: hclog.NewNullLogger(), Context: t.Context(), ID: "me", Bind: "127.0.0.1:0",
		Cluster: func() string { return "" }, Self: func() Member { return Member{ID: "me", Agent: true} },
		Prove: func(_, addr string) error {
			if addr != honest.Load() {
				return errors.New("no proof")
			}
			return nil
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer g.Close()
	hear := func(m Member) string {
		g.note(&memberlist.Node{Name: m.ID, Meta: encoded(m)})
		g.prove(m)
		if list := g.Servers(); len(list) != 1 || list[0].Addr != g.Address("s") {
			t.Fatalf("got the servers %+v and the address %q", list, g.Address("s"))
		}
		return g.Address("s")
	}
	for _, m := range []Member{{ID: "s", Addr: "old:1"}, {ID: "s", Addr: "new:1"}, {ID: "s", Agent: true}, {ID: "t", Addr: "new:1"}} {
		if got := hear(m); got != "old:1" {
			t.Errorf("after %+v: got %q, want the proved address", m, got)
		}
	}
	honest.Store("new:1")
	if got := hear(Member{ID: "s", Addr: "new:1"}); got != "new:1" {
		t.Errorf("got %q, want the new address", got)
	}
}

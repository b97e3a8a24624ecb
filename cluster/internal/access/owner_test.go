package access

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/transport"
)

func TestStatedNameHasNoRightOverAProvenUser(t *testing.T) {
	callers := map[string]Caller{
		"stated":      caller("client ann 192.0.2.7"),
		"stated-root": caller("client root 192.0.2.7").Stating("root"),
		"minted":      {Role: "client", User: "ann", named: true, Account: "bob"},
		"bob":         {Role: "client", User: "bob", Account: "bob"},
		"ann":         {Role: "client", User: "ann", Account: "ann"},
		"certified":   {Role: "client", User: "ann", named: true, issued: true},
		"root":        caller("client root 127.0.0.1").withUID(0),
		"proxied":     caller("client root 127.0.0.1").withUID(0).BehindProxy(),
	}
	process, locks := schema.Process{Host: "w1", PID: 7, Start: 9, Boot: "b/1"}, []string{"x"}
	secret, public := schema.RequestID{1}, transport.RequestOfProcess(7, 9, "b", locks)
	const all, owners, namesakes = "stated stated-root minted bob ann certified root proxied", "ann certified root", "stated minted ann certified root"
	const unproven = owners + " stated stated-root proxied"
	const nodeAway = "lockersh --for, while its node is away"
	for _, c := range []struct {
		name             string
		config           Config
		proven           bool
		id, sent         schema.RequestID
		breaks, releases string
	}{
		{"proven", Config{}, true, secret, schema.RequestID{}, owners, owners},
		{"the holder's id", Config{}, true, secret, secret, owners, all},
		{"a host without a node", Config{}, false, secret, schema.RequestID{}, namesakes, all},
		{"no id", Config{}, true, schema.RequestID{}, schema.RequestID{}, owners, owners},
		{"IPC::Locker", Config{Plaintext: "any"}, true, schema.RequestID{}, schema.RequestID{}, owners, unproven},
		{"an id beside IPC::Locker", Config{Plaintext: "any"}, true, secret, schema.RequestID{}, owners, owners},
		{"lockersh --for", Config{}, true, public, public, owners, owners},
		{nodeAway, Config{}, true, public, public, owners, owners + " stated"},
		{"lockersh --for, without its id", Config{}, true, public, schema.RequestID{}, owners, owners},
		{"--break any", Config{Break: "any"}, true, secret, schema.RequestID{}, all, all},
		{"--break admin", Config{Break: "admin"}, true, secret, schema.RequestID{}, "root", owners},
	} {
		a, m := newControl(t, c.config, hclog.NewNullLogger())
		m.apply(schema.UseFormat{Format: schema.LatestFormat})
		request := schema.Acquire{Owner: "w1_7_ann", Locks: locks, ID: c.id, Process: process, Proven: c.proven, PublicID: HasPublicID(c.id, process, locks)}
		fence := m.apply(request).Fence
		if c.name == nodeAway {
			m.apply(schema.NoteHosts{Set: []schema.Host{{Origin: process.Origin(), State: schema.HostSilent, Heard: 1}}})
		}
		for name, who := range callers {
			check := func(action, allowed string, err error) {
				t.Helper()
				want := strings.Contains(" "+allowed+" ", " "+name+" ")
				if (err == nil) != want {
					t.Errorf("%s: %s by %s: got %v; want success: %v", c.name, action, name, err, want)
				}
			}
			check("a break", c.breaks, a.MayBreak(t.Context(), who, schema.Break{Locks: locks}))
			check("a cancel", c.breaks, a.MayCancel(who, []Hold{DescribeWait(&request, nil)}))
			for _, fence := range []schema.Fence{0, fence} {
				var err error
				if a.ChecksOwners(who) {
					_, err = a.MayActAsOwner(t.Context(), who, OwnerRequest{Owner: request.Owner, Locks: locks, Fence: fence, ID: c.sent})
				}
				check("a release", c.releases, err)
			}
			check("a read of the output", map[bool]string{true: "ann certified", false: "stated minted ann certified"}[c.proven], a.MayReadOutput(who, "ann", c.proven))
		}
	}
}

func TestOnlyItsSecretProvesAScriptAtAnotherNode(t *testing.T) {
	process, locks := schema.Process{Host: "w1", PID: 7, Start: 9, Boot: "b"}, []string{"x"}
	request := schema.Acquire{
		Owner: "w1_7_other", User: "ann", Locks: locks, Block: true, Process: process,
		ID: transport.RequestOfProcess(7, 9, "b", locks), Proven: true, PublicID: true, HolderSeal: schema.Seal{1},
	}
	for _, state := range []string{"holds", "waits", "its node is away"} {
		a, m := newControl(t, Config{}, hclog.NewNullLogger())
		m.apply(schema.UseFormat{Format: schema.LatestFormat})
		if state == "waits" {
			m.apply(schema.Acquire{Owner: "bob", Locks: locks})
		}
		fence := m.apply(request).Fence
		if state == "its node is away" {
			m.apply(schema.NoteHosts{Set: []schema.Host{{Origin: process.Origin(), State: schema.HostSilent, Heard: 1}}})
		}
		for _, seal := range []schema.Seal{{}, {1}, {2}} {
			for _, user := range []string{"ann", "other"} {
				for _, r := range []OwnerRequest{{ID: request.ID}, {Fence: fence}} {
					r.Owner, r.Locks, r.Seal = request.Owner, locks, seal
					_, err := a.MayActAsOwner(t.Context(), caller("client "+user+" 192.0.2.7").Stating("ann"), r)
					if (err == nil) != (seal == request.HolderSeal) {
						t.Errorf("%s: %+v by %s: got %v", state, r, user, err)
					}
				}
			}
		}
	}
}

func TestStatedNameCannotReportTheDeathOfAProvenWaiter(t *testing.T) {
	for _, proven := range []bool{false, true} {
		a, m := newControl(t, Config{}, hclog.NewNullLogger())
		m.apply(schema.UseFormat{Format: schema.LatestFormat})
		locks := []string{"x"}
		m.apply(schema.Acquire{Owner: "bob", Locks: locks})
		m.apply(schema.Acquire{Owner: "w1_7_ann", Locks: locks, Block: true, Proven: proven})
		err := a.MayReportDeathOf(t.Context(), caller("client ann 192.0.2.7"), 7, func() (api.Locks, error) {
			return api.Locks{Waiters: []api.Waiter{{Owner: "w1_7_ann", Locks: locks, PID: 7}}}, nil
		})
		if IsDenied(err) != proven {
			t.Errorf("got %v; want a refusal: %v", err, proven)
		}
	}
}

func TestVisitorCannotProveTheNameOfItsProxy(t *testing.T) {
	proxy := Caller{User: "ann", Account: "ann", unix: true, IP: netip.MustParseAddr("127.0.0.1")}
	if proxy.BehindProxy().Claiming("ann").IsProven() {
		t.Error("the name that a visitor states counts as proven")
	}
}

package access

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/conn/keys/keystest"
)

// table is a cluster that has only a lock table.
type table struct {
	*fsm.Machine
	beforeSubmit func()
}

func (m *table) apply(c schema.Command) schema.Result {
	return m.Apply(schema.Entry{Proposals: []schema.Proposal{{Command: c}}}).Results[0]
}

func newControl(t *testing.T, c Config, log hclog.Logger) (*Control, *table) {
	t.Helper()
	m := &table{Machine: fsm.New(), beforeSubmit: func() {}}
	a, err := New(t.Context(), c, keys.Identity{}, Cluster{
		Submit: func(_ context.Context, c schema.Command) (schema.Result, error) {
			m.beforeSubmit()
			return m.apply(c), nil
		},
		Holds: func(_ context.Context, q HoldQuery) ([]Hold, error) { return q.Answer(&m.Machine.View, m.Now()), nil },
		Token: func(context.Context, TokenQuery) (bool, error) { return false, nil },
	}, log)
	if err != nil {
		t.Fatal(err)
	}
	return a, m
}

// caller makes a Caller from a text of the form "ROLE USER ADDRESS".
func caller(text string) Caller {
	f := strings.Fields(text)
	c := At(f[2] + ":1")
	c.Role, c.User = f[0], f[1]
	return c
}

var teams = []Rule{
	{Prefix: "a/", Take: []string{"user:ann", "role:client host:192.0.2.0/24"}, List: []string{"user:ann", "role:reader"}},
	{Prefix: "a/open/", Take: []string{"*"}},
	{Prefix: "a/firm/", Break: []string{}},
	{Prefix: "b/", Break: []string{"user:bob"}},
	{Prefix: "six/", Take: []string{"host:2001:db8::1"}},
}

func TestLockRules(t *testing.T) {
	a, _ := newControl(t, Config{Rules: teams}, hclog.NewNullLogger())
	for _, c := range []struct {
		who, lock       string
		take, sees, ask bool
	}{
		{"none ann 198.51.100.1", "a/x", true, true, true},
		{"none bob 192.0.2.7", "a/x", false, false, false},
		{"client bob 192.0.2.7", "a/x", true, false, true},
		{"client bob [::ffff:192.0.2.7]", "a/x", true, false, true},
		{"client bob 198.51.100.1", "a/x", false, false, false},
		{"client bob 198.51.100.1", "a/firm/x", false, false, false},
		{"none bob 198.51.100.1", "a/open/x", true, false, true},
		{"none bob 198.51.100.1", "other", true, true, true},
		{"reader bob 198.51.100.1", "a/x", false, true, true},
		{"server bob 198.51.100.1", "a/x", true, true, true},
		{"none bob [2001:db8::1]", "six/x", true, true, true},
		{"none bob [2001:db8::2]", "six/x", false, true, true},
	} {
		who, locks := caller(c.who), []string{"other", c.lock}
		if take, sees, ask := a.MayTake(who, locks) == nil, a.Sees(who, locks), a.MayAsk(who, locks) == nil; take != c.take || sees != c.sees || ask != c.ask {
			t.Errorf("%s, %s: take %v, list %v, ask %v; want %v, %v, %v", c.who, c.lock, take, sees, ask, c.take, c.sees, c.ask)
		}
	}
}

func TestWhoMayBreak(t *testing.T) {
	for _, c := range []struct {
		config     Config
		who, locks string // ann has all the locks in one hold; the caller breaks the first lock
		want       bool
	}{
		{Config{}, "none ann 192.0.2.7", "x", false},
		{Config{}, "none bob 127.0.0.1", "x", false},
		{Config{}, "none ann 127.0.0.1", "x", true},
		{Config{Plaintext: "any", Break: "any"}, "none bob 192.0.2.7", "x", true},
		{Config{}, "reader bob 192.0.2.7", "x", false},
		{Config{Break: "any"}, "none bob 192.0.2.7", "x", false},
		{Config{Break: "any"}, "none bob 127.0.0.1", "x", true},
		{Config{Plaintext: "off", Break: "any"}, "none bob 127.0.0.1", "x", false},
		{Config{Plaintext: "off", Break: "any"}, "client bob 192.0.2.7", "x", true},
		{Config{Break: "owner"}, "client bob 192.0.2.7", "x", false},
		{Config{Break: "owner"}, "client ann 192.0.2.7", "caf\xe9", true},
		{Config{Break: "owner"}, "operator bob 192.0.2.7", "x", true},
		{Config{Break: "admin"}, "agent ann 192.0.2.7", "x", false},
		{Config{Break: "admin"}, "operator bob 192.0.2.7", "x", true},
		{Config{Break: "admin"}, "server bob 192.0.2.7", "x", true},
		{Config{Plaintext: "any", Break: "any", Rules: teams}, "none bob 192.0.2.7", "a/x", false},
		{Config{Plaintext: "any", Break: "any", Rules: teams}, "none bob 192.0.2.7", "x a/x", false},
		{Config{Plaintext: "any", Break: "any", Rules: teams}, "client bob 192.0.2.7", "a/x", true},
		{Config{Plaintext: "any", Break: "any", Rules: teams}, "operator bob 192.0.2.7", "a/x", true},
		{Config{Plaintext: "any", Break: "any", Rules: teams}, "operator bob 192.0.2.7", "a/firm/x", false},
		{Config{Plaintext: "any", Break: "any", Rules: teams}, "admin bob 192.0.2.7", "a/firm/x", true},
		{Config{Plaintext: "any", Break: "any", Rules: teams}, "none bob 192.0.2.7", "b/x", true},
		{Config{Plaintext: "any", Break: "any", Rules: teams}, "none ann 192.0.2.7", "b/x", false},
	} {
		a, _ := newControl(t, c.config, hclog.NewNullLogger())
		err := a.MayCancel(caller(c.who), []Hold{DescribeWait(&schema.Acquire{Owner: "host_7_ann", Locks: strings.Fields(c.locks)}, nil)})
		if IsDenied(err) == c.want {
			t.Errorf("%+v, %s cancels a waiter for %q: got %v; want success: %v", c.config, c.who, c.locks, err, c.want)
		}
		for _, fence := range []schema.Fence{0, 1} {
			a, m := newControl(t, c.config, hclog.NewNullLogger())
			locks := strings.Fields(c.locks)
			m.apply(schema.Acquire{Owner: "host_7_ann", Locks: locks, Choice: schema.All})
			res, err := a.Break(t.Context(), caller(c.who), schema.Break{Locks: locks[:1], By: "b", Fence: fence})
			if broken := m.Hold(1) == nil; broken != c.want || IsDenied(err) == c.want || c.want && !slices.Equal(res.Broken, []string{"host_7_ann"}) {
				t.Errorf("%+v, %s breaks %q with fence %d: got %+v, %v; want success: %v", c.config, c.who, c.locks, fence, res, err, c.want)
			}
		}
	}
}

func TestCheckedBreakSparesTheNextHolder(t *testing.T) {
	a, m := newControl(t, Config{Break: "owner"}, hclog.NewNullLogger())
	m.apply(schema.Acquire{Owner: "ann", Locks: []string{"x"}})
	m.apply(schema.Acquire{Owner: "bob", Locks: []string{"x"}, Block: true})
	m.beforeSubmit = func() { m.apply(schema.Release{Owner: "ann", Locks: []string{"x"}}) }
	ann := caller("client ann 192.0.2.7")
	if res, err := a.Break(t.Context(), ann, schema.Break{Locks: []string{"x"}, By: "ann"}); err != nil || len(res.Broken) > 0 || m.Hold(2) == nil {
		t.Errorf("got %+v, %v; want bob's hold to stay", res, err)
	}
	if a.mayReportDeath(ann) == nil {
		t.Error("ann may free bob's lock by a report of his death")
	}
}

func TestTokenNeedsTLSOrThisHost(t *testing.T) {
	k := keys.New()
	a, _ := newControl(t, Config{KeyFile: keystest.File(t, keys.Agent, k)}, hclog.NewNullLogger())
	token, err := k.Sign(keys.Admin, "ann", time.Now().Add(time.Hour))
	if err != nil {
		t.Fatal(err)
	}
	secure := At("192.0.2.7:1")
	secure.tls = true
	for c, want := range map[Caller]bool{At("192.0.2.7:1"): false, At("127.0.0.1:1"): true, secure: true} {
		if got, err := a.WithToken(t.Context(), c, token.Text(), "test"); got.IsAdmin() != want || IsDenied(err) == want {
			t.Errorf("%+v: got %v, %v; want an administrator: %v", c, got, err, want)
		}
	}
}

func TestRefusalsCannotFillTheLog(t *testing.T) {
	var log strings.Builder
	a, _ := newControl(t, Config{}, hclog.New(&hclog.LoggerOptions{Output: &log}))
	for range 1000 {
		_ = a.Refuse(At("192.0.2.7:1").Claiming("\x1b[2J\n"+strings.Repeat("x", 9000)), Gossip, "gossip", "%s", "a\nb")
	}
	_ = a.Refuse(At("192.0.2.7:1"), BadToken, "transfer", "expired")
	text := log.String()
	if n := strings.Count(text, "\n"); n != logLines+2 || len(text) > 400*n || strings.Contains(text, "\x1b") || !strings.Contains(text, "expired") || a.Refusals(Gossip) != 1000 {
		t.Errorf("counted %d refusals, and logged %d lines:\n%.1000s", a.Refusals(Gossip), n, text)
	}
}

func lookupTwo(name string) []netip.Addr {
	if name != "two" {
		return nil
	}
	return []netip.Addr{netip.MustParseAddr("::ffff:192.0.2.1"), netip.MustParseAddr("192.0.2.2")}
}

func namedTwo(name string) *hostName {
	h := new(hostName)
	h.set(lookupTwo(name))
	return h
}

// The tests' addresses must not count as this host's, whichever it has.
func init() { interfaceAddrs = func() ([]net.Addr, error) { return nil, nil } }

func TestRuleWorksOnceItsHostHasAnAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, _ := newControl(t, Config{}, hclog.NewNullLogger())
		up := time.Now().Add(time.Hour)
		a.lookup = func(_ context.Context, _, name string) ([]netip.Addr, error) {
			if time.Now().Before(up) || time.Since(up) > time.Minute {
				return nil, errors.New("the name server is down")
			}
			return lookupTwo(name), nil
		}
		go a.KeepLookingUp(t.Context())
		may := func() bool { return a.MayTake(At("192.0.2.1:1"), []string{"x"}) == nil }
		rules := []Rule{{Take: []string{"host:two", "host:retired"}}}
		if err := a.SetRules(t.Context(), rules); err != nil || may() {
			t.Errorf("without an address: got %v, allowed: %v; want a rule that matches nobody", err, may())
		}
		if time.Sleep(2 * time.Hour); !may() {
			t.Error("the rule does not match although the host has got an address")
		}
		if err := a.SetRules(t.Context(), rules); err != nil || !may() {
			t.Errorf("the same rules while the name server is down: got %v, want the known address to match", err)
		}
	})
}

func TestWrongRulesAreNamed(t *testing.T) {
	entry := func(text string) []Rule { return []Rule{{Prefix: "a", Take: []string{text}}} }
	for _, c := range []struct {
		rules []Rule
		want  string
	}{
		{entry("ann"), "user:NAME"},
		{entry(""), "user:NAME"},
		{entry("user:ann,bob"), "user:NAME"},
		{entry("user:ann user:bob"), "at most one each"},
		{entry("user:a*"), "user:NAME"},
		{entry("role:root"), "role is unknown"},
		{entry("host:192.0.2.0/99"), "number of bits"},
		{[]Rule{{Prefix: "a*"}}, "not a pattern"},
		{[]Rule{{Prefix: "a "}}, "blanks"},
		{[]Rule{{Prefix: "a"}, {Prefix: "a"}}, "two rules have this prefix"},
	} {
		if _, err := compile(c.rules, namedTwo); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%+v: got %v, want %q", c.rules, err, c.want)
		}
	}
	if r, err := compile(entry("host:two"), namedTwo); err != nil || !r.allow(At("192.0.2.1:1"), take, "a") || !r.allow(At("192.0.2.2:1"), take, "a") {
		t.Errorf("a host with two addresses: got %+v, %v", r, err)
	}
}

// FuzzRule checks that only the entry "*" matches a caller without a role, user or address.
func FuzzRule(f *testing.F) {
	f.Add("role:client host:192.0.2.0/24 user:ann")
	f.Add("host:[::1]")
	f.Fuzz(func(t *testing.T, entry string) {
		r, err := compile([]Rule{{Take: []string{entry}}}, namedTwo)
		if err == nil && r.allow(Caller{}, take, "x") != (strings.TrimSpace(entry) == "*") {
			t.Fatalf("%q gives %+v", entry, r)
		}
	})
}

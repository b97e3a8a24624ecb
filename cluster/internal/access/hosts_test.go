package access

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

func TestSlowNamesDoNotHoldUpOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, _ := newControl(t, Config{}, hclog.NewNullLogger())
		start := time.Now()
		a.lookup = func(ctx context.Context, _, name string) ([]netip.Addr, error) {
			if name == "slow" || name[0] == 'n' || name == "late" && time.Since(start) < lookupEvery {
				<-ctx.Done()
			}
			return lookupTwo("two"), ctx.Err()
		}
		slow := []string{"host:slow"}
		for i := range 100 {
			slow = append(slow, fmt.Sprint("host:n", i))
		}
		err := a.SetRules(t.Context(), []Rule{{Take: slow}, {Prefix: "good", Take: []string{"host:good"}}, {Prefix: "late", Take: []string{"host:late"}}})
		may := func(lock string) bool { return a.MayTake(At("192.0.2.1:1"), []string{lock}) == nil }
		if took := time.Since(start); err != nil || !may("good") || may("late") || took > lookupTime+time.Second {
			t.Errorf("after %v: got %v, good: %v, late: %v; want only good", took, err, may("good"), may("late"))
		}
		go a.KeepLookingUp(t.Context())
		if time.Sleep(lookupEvery + time.Second); !may("late") {
			t.Error("a retry waits for the slow names")
		}
	})
}

func TestHostRuleMatchesAtTheHostsOwnNode(t *testing.T) {
	use := func(f func() ([]net.Addr, error)) { interfaceAddrs, own.read = f, time.Time{} }
	defer use(interfaceAddrs)
	use(func() ([]net.Addr, error) {
		return []net.Addr{&net.IPNet{IP: net.IPv4(203, 0, 113, 5), Mask: net.CIDRMask(24, 32)}}, nil
	})
	a, _ := newControl(t, Config{}, hclog.NewNullLogger())
	a.lookup = func(_ context.Context, _, name string) ([]netip.Addr, error) {
		return []netip.Addr{netip.MustParseAddr(map[string]string{"dns": "203.0.113.5", "hosts": "127.0.1.1", "other": "203.0.113.6"}[name])}, nil
	}
	for host, want := range map[string]bool{
		"dns": true, "hosts": true, "203.0.113.5": true, "203.0.113.0/24": true, "other": false, "203.0.113.6": false, "127.0.0.2": false,
	} {
		if err := a.SetRules(t.Context(), []Rule{{Take: []string{"host:" + host}}}); err != nil {
			t.Fatal(err)
		}
		may := func(c Caller) bool { return a.MayTake(c, []string{"x"}) == nil }
		for _, from := range []string{"127.0.0.1:1", "[::1]:1", "203.0.113.5:1"} {
			if direct, proxied := may(At(from)), may(At(from).BehindProxy()); direct != want || proxied {
				t.Errorf("host:%s from %s: got %v, and %v through a proxy; want %v, false", host, from, direct, proxied, want)
			}
		}
		if may(At("198.51.100.1:1")) {
			t.Errorf("host:%s matches another host", host)
		}
	}
}

func TestClosedConnectionMayBeFromAWebServer(t *testing.T) {
	testenv.Need(t, testenv.SocketDiag)
	if runtime.GOOS != "linux" {
		t.Skip("needs sock_diag(7)")
	}
	for _, addr := range []string{"127.0.0.1:0", "[::1]:0"} {
		ln, err := net.Listen("tcp", addr)
		if err != nil {
			t.Log(err) // no IPv6
			continue
		}
		defer ln.Close()
		client, err := net.Dial("tcp", ln.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		conn, err := ln.Accept()
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		open := FromWebServer(conn)
		client.Close()
		if closed := FromWebServer(conn); open || !closed {
			t.Errorf("%s: got %v while it is open, and then %v; want false, true", addr, open, closed)
		}
	}
}

package pidprobe

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

// birthOf returns the birth of a child (see birth.go), as the server sends it.
func birthOf(c *child) string {
	c.t.Helper()
	b := c.lookup().birth()
	if b == "" {
		c.t.Fatal("the child has no birth")
	}
	return b
}

// countSubscriptions returns how many subscriptions a server has, and how many processes it
// watches for them.
func countSubscriptions(s *Server) (subs, watched int) {
	s.subs.mu.Lock()
	defer s.subs.mu.Unlock()
	if s.subs.watcher != nil {
		watched, _ = s.subs.watcher.Len()
	}
	return len(s.subs.byAsker), watched
}

// wantSubscriptions checks the number of subscriptions and of watched processes, in all tables.
func wantSubscriptions(t *testing.T, s *Server, subs, watched int) {
	t.Helper()
	if n, w := countSubscriptions(s); n != subs || w != watched {
		t.Errorf("%d subscriptions, %d processes watched; want %d and %d", n, w, subs, watched)
	}
	s.subs.mu.Lock()
	defer s.subs.mu.Unlock()
	var byProcess, bySource int
	for _, subs := range s.subs.byProcess {
		byProcess += len(subs)
	}
	for _, n := range s.subs.bySource {
		bySource += n
	}
	if byProcess != subs || bySource != subs || len(s.subs.byProcess) != watched {
		t.Errorf("the tables have %d subscriptions by process (of %d processes) and %d by source; want %d in each table (of %d processes)", byProcess, len(s.subs.byProcess), bySource, subs, watched)
	}
}

// The exact answers and notices, on each kind of socket.
func TestServerSendsDeathNotices(t *testing.T) {
	for listen, hosts := range listenAddrs(t) {
		s := serve(t, listen, ServerConfig{})
		for _, host := range hosts {
			conn := dialServer(t, s, host) // gets no datagrams from other addresses of the server
			c := start(t, "cat")
			pid, birth := fmt.Sprint(c.pid()), birthOf(c)
			expect := func(ask, want string) {
				t.Helper()
				if ask != "" {
					send(t, conn, ask)
				}
				if got := receive(t, conn); got != want {
					t.Errorf("%s: the answer to %q is %q, want %q", host, ask, got, want)
				}
			}
			accepted := "EXIS " + pid + " 1 there " + birth
			expect("PIDR "+pid+" there 10\n", accepted)
			expect("PIDR "+pid+" there 10 "+birth+"\n", accepted)
			expect("PIDR "+pid+" there 10\n", accepted) // as if the answer was lost
			expect("PIDR "+pid+" there 15 "+birth, accepted)
			expect("PIDR 0"+pid+" 0 10", "EXIS 0"+pid+" 1 own.example "+birth)
			expect("PIDR "+pid+" there 1", "EXIS "+pid+" 1 there")
			wantSubscriptions(t, s, 2, 1)
			c.becomeZombie()
			got := map[string]bool{receive(t, conn): true}
			got[receive(t, conn)] = true
			if !got["UNKN 0"+pid+" na own.example"] || !got["UNKN "+pid+" na there"] {
				t.Errorf("%s: the notices are %v, want one for each host name", host, got)
			}
			// There is one notice for each subscription, however often it was renewed.
			expect("PIDR "+pid+" there 10 "+birth+"\n", "EXIS "+pid+" 0 there")
			expect("PIDR "+pid+" there 10\n", "EXIS "+pid+" 0 there")
			wantSubscriptions(t, s, 0, 0)
			if t.Failed() {
				return
			}
		}
		testwait.Until(t, "the count of the last notice", func() bool { return s.Stats().Pushed == uint64(2*len(hosts)) })
	}
}

// An accepted subscription (flag 8) always gets an answer. For all other questions, the other
// flags decide.
func TestServerAnswersSubscriptions(t *testing.T) {
	s := serve(t, "127.0.0.1", ServerConfig{Workers: 1})
	c := start(t, "cat")
	live, birth := fmt.Sprint(c.pid()), birthOf(c)
	suffix := birthSuffix()
	const free = "2147483647"
	conn := dialServer(t, s, "127.0.0.1")
	accepted := "EXIS " + live + " 1 h " + birth
	for _, x := range []struct{ ask, want string }{
		{"PIDR " + live + " h 2", ""},
		{"PIDR " + live + " h 2 " + birth, ""},
		{"PIDR " + live + " h 8", accepted},
		{"PIDR " + live + " h 9", accepted},
		{"PIDR " + live + " h 26", accepted},
		{"PIDR " + free + " h 8", ""},
		{"PIDR " + free + " h 10", "EXIS " + free + " 0 h"},
		{"PIDR " + free + " h 10 " + birth, "EXIS " + free + " 0 h"},
		// The birth is of an earlier process with the same pid.
		{"PIDR " + live + " h 10 1" + suffix, "EXIS " + live + " 0 h"},
		{"PIDR " + live + " h 9 1" + suffix, ""},
		// These births are of another host, or invalid, and are ignored.
		{"PIDR " + live + " h 10 1.00000000", accepted},
		{"PIDR " + live + " h 10 garbage", accepted},
		{"PIDR " + live + " h 10 " + strings.Repeat("1", 300), accepted},
		{"PIDR " + live + " h 10 \x00\xff", accepted},
		{"PIDR 1 end", "EXIS 1 1 end"},
	} {
		send(t, conn, x.ask)
		if x.want == "" {
			continue
		}
		if got := receive(t, conn); got != x.want {
			t.Errorf("the answer to %.60q is %q, want %q", x.ask, got, x.want)
		}
	}
}

func TestSubscriptionExpires(t *testing.T) {
	s := serve(t, "127.0.0.1", ServerConfig{})
	conn, other := dialServer(t, s, "127.0.0.1"), dialServer(t, s, "127.0.0.1")
	c, d := start(t, "cat"), start(t, "cat")
	for _, x := range []*child{c, d} {
		send(t, conn, fmt.Sprintf("PIDR %d h 8", x.pid()))
		receive(t, conn)
	}
	send(t, other, fmt.Sprintf("PIDR %d h 8", c.pid()))
	receive(t, other)
	wantSubscriptions(t, s, 3, 2)
	// All subscriptions get too old. Then one is renewed.
	s.subs.mu.Lock()
	for _, sub := range s.subs.byAsker {
		sub.renewed -= subscriptionTime + time.Second
	}
	s.subs.mu.Unlock()
	send(t, other, fmt.Sprintf("PIDR %d h 8 %s", c.pid(), birthOf(c)))
	receive(t, other)
	testwait.Until(t, "the end of the others", func() bool { n, _ := countSubscriptions(s); return n == 1 })
	wantSubscriptions(t, s, 1, 1)
	c.becomeZombie()
	d.becomeZombie()
	if got, want := receive(t, other), fmt.Sprintf("UNKN %d na h", c.pid()); got != want {
		t.Errorf("the notice is %q, want %q", got, want)
	}
	send(t, conn, "PIDR 1 h") // no notice may come before the answer
	if got := receive(t, conn); got != "EXIS 1 1 h" {
		t.Errorf("got %q, want the answer for process 1", got)
	}
	wantSubscriptions(t, s, 0, 0)
}

// subscribe asks for a notice, and reports whether the server has accepted the subscription.
// The flags also ask for an answer if the process lives, so a refusal is answered too.
func subscribe(t *testing.T, conn net.Conn, pid int32, host string) bool {
	t.Helper()
	send(t, conn, fmt.Sprintf("PIDR %d %s 9", pid, host))
	a, ok := parseAnswer([]byte(receive(t, conn)))
	if !ok || a.verdict != Alive {
		t.Fatalf("got %+v, %v; want that process %d is alive", a, ok, pid)
	}
	return len(a.birth) > 0
}

func TestSubscriptionLimits(t *testing.T) {
	s := serve(t, "127.0.0.1", ServerConfig{})
	conn := dialServer(t, s, "127.0.0.1")
	d := net.Dialer{LocalAddr: &net.UDPAddr{IP: net.IPv4(127, 0, 0, 2)}}
	other, err := d.Dial("udp", s.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	own := int32(os.Getpid())
	for i := range maxSourceSubscriptions {
		// Above the rate limit, the server accepts the subscription only at a later question.
		testwait.Until(t, "an accepted subscription", func() bool { return subscribe(t, conn, own, fmt.Sprint("h", i)) })
		s.subs.mu.Lock()
		for _, sub := range s.subs.byAsker {
			sub.renewed = time.Since(s.start) + time.Hour // on a slow machine, the first ones would expire meanwhile
		}
		s.subs.mu.Unlock()
	}
	time.Sleep(time.Second / 10) // so that the rate limit allows new ones
	if subscribe(t, conn, own, "more") {
		t.Error("a subscription over the limit for one address is accepted")
	}
	if !subscribe(t, other, own, "h") {
		t.Error("a subscription of another address is refused")
	}
	if !subscribe(t, conn, own, "h7") {
		t.Error("a subscription cannot be renewed at the limit")
	}
	wantSubscriptions(t, s, maxSourceSubscriptions+1, 1)

	s.subs.mu.Lock()
	s.subs.max = 1
	s.subs.mu.Unlock()
	c := start(t, "cat")
	if subscribe(t, other, c.pid(), "h") {
		t.Error("a subscription over the limit for processes is accepted")
	}
	s.subs.mu.Lock()
	s.subs.max = 2
	for i := len(s.subs.byAsker); i < maxSubscriptions; i++ {
		key := asker{pid: -int32(i)}
		s.subs.byAsker[key] = &subscription{asker: key, renewed: time.Since(s.start) + time.Hour}
	}
	s.subs.mu.Unlock()
	if subscribe(t, other, c.pid(), "h") {
		t.Error("a subscription over the limit for all is accepted")
	}
	s.subs.mu.Lock()
	for key := range s.subs.byAsker {
		if key.pid < 0 {
			delete(s.subs.byAsker, key)
		}
	}
	s.subs.mu.Unlock()
	if !subscribe(t, other, c.pid(), "h") {
		t.Error("a subscription below the limits is refused")
	}
}

// A flood of new subscriptions is limited, and old ones can still be renewed.
func TestSubscribeRate(t *testing.T) {
	s := newSubscriptions(nil, time.Now())
	defer s.close()
	ask := func(now time.Duration, host, birth string) string {
		q := question{number: []byte("1"), pid: 1, host: []byte(host), want: wantNotice, birth: []byte(birth)}
		_, got := s.ask(now, &q, q.host, netip.AddrPort{}, nil)
		return got
	}
	now := time.Hour
	birth := ask(now, "h", "")
	if birth == "" {
		t.Fatal("the first subscription is refused")
	}
	accepted := 0
	for range 2 * subscribeRate {
		if ask(now, "h", "") != "" {
			accepted++
		}
	}
	if accepted != subscribeRate/10-1 {
		t.Errorf("%d more subscriptions are accepted at once, want %d: with the first one, as many as the rate allows in a tenth of a second", accepted, subscribeRate/10-1)
	}
	if ask(now, "h", birth) != birth {
		t.Error("a subscription cannot be renewed above the rate limit")
	}
}

func TestAnswersDoNotAllocate(t *testing.T) {
	testenv.Need(t, testenv.Pidfds)
	if testenv.Race {
		t.Skip("the race detector allocates")
	}
	s := serve(t, "127.0.0.1", ServerConfig{Rate: -1, SourceRate: -1})
	w, from := &worker{s: s, pids: newPidChecker()}, someClient(t)
	defer w.pids.close()
	c := start(t, "cat")
	for _, ask := range []string{"PIDR 1 h 7\n", "PIDR 1", fmt.Sprintf("PIDR %d h 10 %s\n", c.pid(), birthOf(c))} {
		datagram := []byte(ask)
		if n := testing.AllocsPerRun(100, func() {
			if w.answer(datagram, from, nil) == nil {
				t.Fatal("no answer")
			}
		}); n != 0 {
			t.Errorf("%q: %v allocations, want 0", ask, n)
		}
	}
}

// someClient returns the address of a client that reads nothing.
func someClient(tb testing.TB) netip.AddrPort {
	tb.Helper()
	conn, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { conn.Close() })
	return conn.LocalAddr().(*net.UDPAddr).AddrPort()
}

// An answer to a datagram must belong to the question, and must be true for the process.
func FuzzDatagram(f *testing.F) {
	s := serve(f, "127.0.0.1", ServerConfig{Rate: -1, SourceRate: -1})
	w, from := &worker{s: s, pids: newPidChecker()}, someClient(f)
	f.Cleanup(w.pids.close)
	own, err := Lookup(int32(os.Getpid()))
	if err != nil {
		f.Fatal(err)
	}
	f.Add([]byte("PIDR 1 h 10\n"))
	f.Add([]byte("PIDR 1 0 15 " + own.birth()))
	f.Add([]byte("PIDR 2147483647 h 8 1" + birthSuffix()))
	f.Add([]byte("PIDR 1"))
	f.Fuzz(func(t *testing.T, b []byte) {
		if len(b) > maxDatagram {
			return // the server refuses datagrams that the kernel has cut
		}
		q, ok := parseQuestion(b)
		text := w.answer(b, from, nil)
		switch {
		case text == nil:
			return
		case !ok:
			t.Fatalf("%q is no question, and is answered %q", b, text)
		}
		a, ok := parseAnswer(text)
		if !ok || a.pid != q.pid || len(q.host) > 0 && string(a.host) != string(q.host) || len(text) > maxReply {
			t.Fatalf("%q gets the answer %q, which is invalid or to another question", b, text)
		}
		switch p, _ := Lookup(q.pid); {
		case len(a.birth) > 0 && (q.want&wantNotice == 0 || string(a.birth) != p.birth()):
			t.Fatalf("%q gets the answer %q, with a wrong or unwanted birth; the process is %+v", b, text, p)
		case len(a.birth) == 0 && !q.want.wants(a.verdict):
			t.Fatalf("%q gets the answer %q, which its flags exclude", b, text)
		case a.verdict == Dead && p.PID != 0 && !p.hasOtherBirth(q.birth):
			t.Fatalf("%q gets the answer %q, and the process is %+v", b, text, p)
		}
	})
}

// When the server ends, its watcher ends too, and no notices are sent.
func TestSubscriptionsEndWithTheServer(t *testing.T) {
	conn, err := Listen(t.Context(), "127.0.0.1", 0)
	if err != nil {
		t.Fatal(err)
	}
	s, err := NewServer(conn, ServerConfig{})
	if err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() { ended <- s.Serve(t.Context()) }()
	asker := dialServer(t, s, "127.0.0.1")
	c := start(t, "cat")
	if !subscribe(t, asker, c.pid(), "h") {
		t.Fatal("the subscription is refused")
	}
	conn.Close()
	if err := <-ended; err == nil {
		t.Error("Serve returned no error for its closed socket")
	}
	wantSubscriptions(t, s, 0, 0)
	select {
	case <-s.subs.watcher.done:
	default:
		t.Error("the watcher still runs")
	}
	c.becomeZombie()
	if n := s.Stats().Pushed; n != 0 {
		t.Errorf("%d notices were sent, want 0", n)
	}
}

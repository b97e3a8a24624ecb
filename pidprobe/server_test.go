package pidprobe

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

// serve runs a server on loopback until the test ends.
func serve(t testing.TB, host string, cfg ServerConfig) *Server {
	t.Helper()
	conn, err := Listen(t.Context(), host, 0)
	if err != nil {
		t.Fatal(err)
	}
	if cfg.Name == "" {
		cfg.Name = "own.example"
	}
	s, err := NewServer(conn, cfg)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- s.Serve(ctx) }()
	t.Cleanup(func() {
		cancel()
		select {
		case err := <-ended:
			if err != nil {
				t.Errorf("Serve returned %v", err)
			}
		case <-time.After(time.Minute):
			t.Error("Serve has not returned within a minute")
		}
	})
	return s
}

func dialServer(t testing.TB, s *Server, host string) net.Conn {
	t.Helper()
	conn, err := net.Dial("udp", net.JoinHostPort(host, fmt.Sprint(s.Addr().Port)))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}

func send(t testing.TB, conn net.Conn, text string) {
	t.Helper()
	if _, err := conn.Write([]byte(text)); err != nil {
		t.Fatal(err)
	}
}

func receive(t testing.TB, conn net.Conn) string {
	t.Helper()
	b := make([]byte, 2048)
	_ = conn.SetReadDeadline(time.Now().Add(5 * time.Second))
	n, err := conn.Read(b)
	if err != nil {
		t.Fatal(err)
	}
	return string(b[:n])
}

func TestServerAnswers(t *testing.T) {
	c := start(t, "cat")
	c.becomeZombie()
	own, zombie := fmt.Sprint(os.Getpid()), fmt.Sprint(c.pid())
	const free = "2147483647"
	s := serve(t, "", ServerConfig{Workers: 1})
	hosts := testenv.Loopbacks(t, "127.0.0.1", "127.0.0.7", "::1")
	for _, host := range hosts {
		conn := dialServer(t, s, host)
		// The only worker answers in order. So if the server wrongly answered a question that
		// should get no answer, the test would receive that answer in place of the next one.
		for _, x := range []struct{ ask, want string }{
			{"PIDR " + own, "EXIS " + own + " 1 own.example"},
			{"PIDR " + own + "\n", "EXIS " + own + " 1 own.example"},
			{"PIDR " + own + " there\n", "EXIS " + own + " 1 there"},
			{"PIDR " + own + " 0 0\n", "EXIS " + own + " 1 own.example"},
			{"PIDR 1 \xfe\xff 7", "EXIS 1 1 \xfe\xff"},
			{"PIDR " + free + " there\n", "EXIS " + free + " 0 there"},
			{"PIDR " + zombie + " there\n", "EXIS " + zombie + " 0 there"},
			{"PIDR " + own + " there 1", "EXIS " + own + " 1 there"},
			{"PIDR " + own + " there 2", ""},
			{"PIDR " + own + " there x", ""},
			{"PIDR " + free + " there 2", "EXIS " + free + " 0 there"},
			{"PIDR " + free + " there 1", ""},
			{"PIDR " + free + " there 4", ""},
			{"PIDR abc", ""},
			{"PIDR", ""},
			{"", ""},
			{"PIDR 0", ""},
			{"PIDR -1", ""},
			{"PIDR 99999999999999999999", ""},
			{"\x00\xff\x00", ""},
			{"PIDR 1 h " + strings.Repeat("x", 60_000), ""},
			{"EXIS 1 1 h", ""},
			{"PIDR 1 end", "EXIS 1 1 end"},
		} {
			send(t, conn, x.ask)
			if x.want == "" {
				continue
			}
			if got := receive(t, conn); got != x.want {
				t.Errorf("%s: the answer to %.60q is %q, want %q", host, x.ask, got, x.want)
			}
		}
	}
	n := uint64(len(hosts))
	testwait.Until(t, "the count of the last answer", func() bool { return s.Stats().Answered == n*10 })
	st := s.Stats()
	if st.Answered != n*10 || st.Refused != n*9 || st.Asked != n*23 || st.Limited != 0 {
		t.Errorf("the counts are %+v, want 23 asked, 10 answered, 9 refused and 0 limited for each of %d addresses", st, n)
	}
}

// The server caches the pidfd of a process, and still notices at once when the process ends.
func TestServerNoticesDeathOfACachedProcess(t *testing.T) {
	s := serve(t, "127.0.0.1", ServerConfig{})
	conn := dialServer(t, s, "127.0.0.1")
	c := start(t, "cat")
	ask := fmt.Sprintf("PIDR %d h", c.pid())
	for i, step := range []struct {
		do   func()
		want string
	}{
		{func() {}, "1"},
		{func() {}, "1"},
		{c.becomeZombie, "0"},
		{func() {}, "0"},
		{c.reap, "0"},
	} {
		step.do()
		send(t, conn, ask)
		if got, want := receive(t, conn), fmt.Sprintf("EXIS %d %s h", c.pid(), step.want); got != want {
			t.Errorf("step %d: got %q, want %q", i, got, want)
		}
	}
}

func TestPortInUse(t *testing.T) {
	s := serve(t, "", ServerConfig{})
	conn, err := Listen(t.Context(), "", uint16(s.Addr().Port))
	if !errors.Is(err, syscall.EADDRINUSE) {
		t.Errorf("Listen on a port in use: got %v, want %v", err, syscall.EADDRINUSE)
		conn.Close()
	}
}

func TestTooLongServerNameIsRefused(t *testing.T) {
	conn, err := Listen(t.Context(), "127.0.0.1", 0)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := NewServer(conn, ServerConfig{Name: strings.Repeat("h", 256)}); err == nil {
		t.Error("a server name of 256 bytes is accepted")
	}
}

func TestFloodDoesNotStarveOtherClients(t *testing.T) {
	s := serve(t, "127.0.0.1", ServerConfig{SourceRate: 1, Workers: 1}) // allows 64 answers at once
	flood := dialServer(t, s, "127.0.0.1")
	for range 100 {
		send(t, flood, "PIDR 1 h")
	}
	// The only worker answers the other client after it has handled the flood.
	d := net.Dialer{LocalAddr: &net.UDPAddr{IP: net.IPv4(127, 0, 0, 2)}}
	other, err := d.Dial("udp", s.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	send(t, other, "PIDR 1 h")
	if got := receive(t, other); got != "EXIS 1 1 h" {
		t.Fatalf("the other client got %q, want an answer", got)
	}
	testwait.Until(t, "the count of the last answer", func() bool { st := s.Stats(); return st.Answered+st.Limited == 101 })
	if st := s.Stats(); st.Limited < 30 || st.Answered < 65 {
		t.Errorf("after 100 questions from one address and 1 from another, the counts are %+v", st)
	}
}

func TestLimiter(t *testing.T) {
	l := newLimiter(1000, 100)
	now := time.Minute
	count := func(n int, key sourceKey) (allowed int) {
		for range n {
			if l.allow(now, key) {
				allowed++
			}
		}
		return allowed
	}
	a, b := sourceKey{1}, sourceKey{2}
	if got := count(500, a); got != 64 {
		t.Errorf("%d answers at once to one source, want 64", got)
	}
	if got := count(500, b); got != 36 {
		t.Errorf("%d answers to the next source, want 36: the limit for all is 100", got)
	}
	now += 500 * time.Millisecond
	if got := count(500, a); got != 50 {
		t.Errorf("%d answers after half a second, want 50", got)
	}
	// The table of sources does not grow, and each new source is still served.
	l = newLimiter(0, 100)
	for i := range 100_000 {
		now += time.Second
		if got := count(1, sourceKey{byte(i), byte(i >> 8), byte(i >> 16), 9}); got != 1 {
			t.Fatalf("source %d gets no answer", i)
		}
	}
	l = newLimiter(0, 0)
	if got := count(10_000, a); got != 10_000 {
		t.Errorf("%d answers without a limit, want 10000", got)
	}
}

func TestSourceKey(t *testing.T) {
	key := func(addr string) sourceKey { return sourceOf(netip.MustParseAddr(addr)) }
	for _, x := range []struct {
		a, b string
		same bool
	}{
		{"2001:db8:0:1:101:101:101:101", "2001:db8:0:1:909:909:909:909", true}, // the same /64 network
		{"2001:db8:0:1::1", "2001:db8:0:2::1", false},
		{"10.0.0.1", "10.0.0.2", false},
		{"10.0.0.1", "::ffff:10.0.0.1", true},
	} {
		if same := key(x.a) == key(x.b); same != x.same {
			t.Errorf("%s and %s count as one source: %v, want %v", x.a, x.b, same, x.same)
		}
	}
}

func TestCachedVerdictsStayCorrect(t *testing.T) {
	c, d := start(t, "cat"), start(t, "cat")
	d.becomeZombie()
	own := int32(os.Getpid())
	l := newPidChecker()
	defer l.close()
	// The last pid shares its slot of the cache with the first.
	pids := []int32{own, 1, c.pid(), d.pid(), own, 1<<31 - 1, own + int32(len(l.slots))*100_000}
	want := []Verdict{Alive, Alive, Alive, Dead, Alive, Dead, Dead}
	check := func(round int) {
		t.Helper()
		for i, pid := range pids {
			if got := l.check(pid); got != want[i] {
				t.Errorf("round %d, process %d: got %v, want %v", round, pid, got, want[i])
			}
		}
	}
	for round := range 4 {
		check(round)
		if round == 1 {
			c.becomeZombie()
			want[2] = Dead
		}
	}
	l.close()
	l.maxFD = 0 // the cache must not keep descriptors
	check(4)
	for _, s := range l.slots {
		if s.pid != 0 {
			t.Fatalf("the cache keeps a descriptor for process %d", s.pid)
		}
	}
}

func TestReplyFitsInItsBuffer(t *testing.T) {
	a := appendAnswer(make([]byte, 0, maxReply), []byte("2147483647"), Unknown, bytes.Repeat([]byte("h"), maxHost), strings.Repeat("1", maxBirth))
	if len(a) != maxReply || cap(a) != maxReply {
		t.Errorf("the longest answer has %d bytes in a buffer of %d, want %d in both", len(a), cap(a), maxReply)
	}
}

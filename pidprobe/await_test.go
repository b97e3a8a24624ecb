package pidprobe

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testwait"
)

// proxy passes datagrams between clients and a server. It may change or lose them, as a network
// or another kind of server might.
type proxy struct {
	conn *net.UDPConn

	mu     sync.Mutex
	server string
	alter  func(fromServer bool, text string) string // "" loses the datagram
	log    []string                                  // questions; answers and notices with > before them
}

func newProxy(t *testing.T, s *Server, alter func(fromServer bool, text string) string) *proxy {
	t.Helper()
	conn, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	r := &proxy{conn: conn, server: s.Addr().String(), alter: alter}
	t.Cleanup(func() { conn.Close() })
	go r.toServer(t)
	return r
}

func (r *proxy) port() int { return r.conn.LocalAddr().(*net.UDPAddr).Port }

// switchServer sends later questions to another server, which has no subscriptions.
func (r *proxy) switchServer(s *Server) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.server = s.Addr().String()
}

func (r *proxy) alterAndLog(fromServer bool, b []byte) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	text := r.alter(fromServer, string(b))
	if text != "" {
		if fromServer {
			r.log = append(r.log, ">"+text)
		} else {
			r.log = append(r.log, text)
		}
	}
	return text
}

// datagrams returns all datagrams that were passed on.
func (r *proxy) datagrams() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.log)
}

type route struct {
	client netip.AddrPort
	server string
}

func (r *proxy) toServer(t *testing.T) {
	conns := map[route]net.Conn{}
	defer func() {
		for _, c := range conns {
			c.Close()
		}
	}()
	b := make([]byte, maxDatagram)
	for {
		n, from, err := r.conn.ReadFromUDPAddrPort(b)
		if err != nil {
			return
		}
		text := r.alterAndLog(false, b[:n])
		if text == "" {
			continue
		}
		r.mu.Lock()
		w := route{from, r.server}
		r.mu.Unlock()
		if conns[w] == nil {
			c, err := net.Dial("udp", w.server)
			if err != nil {
				t.Error(err)
				return
			}
			conns[w] = c
			go r.toClient(c, from)
		}
		_, _ = conns[w].Write([]byte(text))
	}
}

func (r *proxy) toClient(c net.Conn, to netip.AddrPort) {
	b := make([]byte, maxDatagram)
	for {
		n, err := c.Read(b)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			continue // the server has closed its socket
		}
		if text := r.alterAndLog(true, b[:n]); text != "" {
			_, _ = r.conn.WriteToUDPAddrPort([]byte(text), to)
		}
	}
}

func unaltered(_ bool, text string) string { return text }

// asOldServer removes the request for a death notice, which IPC::Locker's server ignores.
func asOldServer(fromServer bool, text string) string {
	f := strings.Fields(text)
	if !fromServer && len(f) > 3 && f[3] == "10" {
		return strings.Join([]string{f[0], f[1], f[2], "2"}, " ") + "\n"
	}
	return text
}

// withoutNotices loses all death notices.
func withoutNotices(fromServer bool, text string) string {
	if fromServer && strings.HasPrefix(text, "UNKN") {
		return ""
	}
	return text
}

// asVeryOldServer makes the server answer each question, with "unknown" for a live process.
func asVeryOldServer(fromServer bool, text string) string {
	f := strings.Fields(text)
	switch {
	case !fromServer:
		return strings.Join([]string{f[0], f[1], f[2], "7"}, " ") + "\n"
	case f[2] == "1":
		return "UNKN " + f[1] + " na " + f[3]
	}
	return text
}

// startAwaitDeath calls AwaitDeath for a child, and returns when the first question has been
// sent. The channel gets the result.
func startAwaitDeath(t *testing.T, c *child, r *proxy) <-chan error {
	t.Helper()
	done := make(chan error, 1)
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		done <- clientOf(r.port()).AwaitDeath(ctx, "127.0.0.1", c.pid())
	}()
	t.Cleanup(func() {
		cancel()
		<-ended
	})
	testwait.Until(t, "a question", func() bool { return len(r.datagrams()) > 0 })
	return done
}

func awaitResult(t *testing.T, done <-chan error) {
	t.Helper()
	select {
	case err := <-done:
		if err != nil {
			t.Fatal(err)
		}
	case <-time.After(time.Minute):
		t.Fatal("AwaitDeath has not returned within a minute")
	}
}

// awaitSubscribed waits until the server has accepted the client's subscription.
func awaitSubscribed(t *testing.T, s *Server, r *proxy) {
	t.Helper()
	testwait.Until(t, "the answer to a subscription", func() bool {
		return slices.ContainsFunc(r.datagrams(), func(l string) bool { return strings.HasPrefix(l, ">EXIS") }) && len(r.datagrams()) > 1
	})
	wantSubscriptions(t, s, 1, 1)
}

func TestAwaitDeathGetsANotice(t *testing.T) {
	s := serve(t, "127.0.0.1", ServerConfig{})
	r := newProxy(t, s, unaltered)
	c := start(t, "cat")
	pid, birth := fmt.Sprint(c.pid()), birthOf(c)
	done := startAwaitDeath(t, c, r)
	awaitSubscribed(t, s, r)
	c.becomeZombie()
	awaitResult(t, done)
	want := []string{
		"PIDR " + pid + " 127.0.0.1 10\n",
		">EXIS " + pid + " 1 127.0.0.1 " + birth,
		">UNKN " + pid + " na 127.0.0.1",
		"PIDR " + pid + " 127.0.0.1 10 " + birth + "\n",
		">EXIS " + pid + " 0 127.0.0.1",
	}
	got := r.datagrams()
	got = append(got[:2:2], got[len(got)-3:]...) // on a slow machine there may be renewals between them
	if !slices.Equal(got, want) {
		t.Errorf("the datagrams are %q, want %q", got, want)
	}
	wantSubscriptions(t, s, 0, 0)
}

// If the process is dead already, the first answer says so.
func TestAwaitDeathOfADeadProcess(t *testing.T) {
	s := serve(t, "127.0.0.1", ServerConfig{})
	r := newProxy(t, s, unaltered)
	c := start(t, "cat")
	c.becomeZombie()
	awaitResult(t, startAwaitDeath(t, c, r))
	if n := len(r.datagrams()); n != 2 {
		t.Errorf("%d datagrams, want 2", n)
	}
}

// The client renews its subscription by each question, and uses the same socket for all of
// them.
func TestAwaitDeathRenews(t *testing.T) {
	s := serve(t, "127.0.0.1", ServerConfig{})
	r := newProxy(t, s, unaltered)
	c := start(t, "cat")
	done := startAwaitDeath(t, c, r)
	testwait.Until(t, "a renewal", func() bool { return len(r.datagrams()) >= 6 })
	wantSubscriptions(t, s, 1, 1)
	c.becomeZombie()
	awaitResult(t, done)
	testwait.Until(t, "the count of the notice", func() bool { return s.Stats().Pushed == 1 })
}

// If another server takes over, the next question makes a subscription there.
func TestAwaitDeathSubscribesAtAnotherServer(t *testing.T) {
	first, second := serve(t, "127.0.0.1", ServerConfig{}), serve(t, "127.0.0.1", ServerConfig{})
	r := newProxy(t, first, unaltered)
	c := start(t, "cat")
	done := startAwaitDeath(t, c, r)
	awaitSubscribed(t, first, r)
	r.switchServer(second)
	testwait.Until(t, "a subscription at the second server", func() bool { n, _ := countSubscriptions(second); return n == 1 })
	c.becomeZombie()
	awaitResult(t, done)
	testwait.Until(t, "the count of the notice", func() bool { return second.Stats().Pushed == 1 })
}

// The client asks once a second, so it learns of the death even without a death notice.
func TestAwaitDeathPollsWithoutNotices(t *testing.T) {
	for name, alter := range map[string]func(bool, string) string{
		"old server":         asOldServer,
		"very old server":    asVeryOldServer,
		"notices lost":       withoutNotices,
		"another server":     withoutNotices, // as if the server was restarted
		"another old server": asOldServer,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := serve(t, "127.0.0.1", ServerConfig{})
			r := newProxy(t, s, alter)
			c := start(t, "cat")
			done := startAwaitDeath(t, c, r)
			testwait.Until(t, "a second question", func() bool {
				n := 0
				for _, l := range r.datagrams() {
					if strings.HasPrefix(l, "PIDR") {
						n++
					}
				}
				return n >= 2
			})
			if strings.HasPrefix(name, "another") {
				r.switchServer(serve(t, "127.0.0.1", ServerConfig{}))
			}
			c.becomeZombie()
			awaitResult(t, done)
			if n := len(r.datagrams()); n > 40 {
				t.Errorf("%d datagrams, want at most 40: %q", n, r.datagrams())
			}
		})
	}
}

// If another process has reused the pid, the server reports the first process as dead. This also
// works if the server missed the death, for example because it was restarted.
func TestAwaitDeathSeesAReusedPID(t *testing.T) {
	s := serve(t, "127.0.0.1", ServerConfig{})
	c := start(t, "cat")
	earlier := c.lookup()
	earlier.Start--
	births := strings.NewReplacer(birthOf(c), earlier.birth())
	r := newProxy(t, s, func(fromServer bool, text string) string {
		if fromServer { // as if the subscription was for the earlier process
			return births.Replace(text)
		}
		return text
	})
	began := time.Now()
	awaitResult(t, startAwaitDeath(t, c, r))
	if took := time.Since(began); took < askWait {
		t.Errorf("the death was reported after %v, want at least %v, as there was no notice", took, askWait)
	}
}

// Forged notices do not make the client ask more often.
func TestForgedNoticesCauseNoExtraQuestions(t *testing.T) {
	s := serve(t, "127.0.0.1", ServerConfig{})
	c := start(t, "cat")
	r := newProxy(t, s, func(fromServer bool, text string) string {
		f := strings.Fields(text)
		if !fromServer {
			return text
		}
		// The client gets a notice in place of each answer.
		return "UNKN " + f[1] + " na " + f[3]
	})
	began := time.Now()
	done := startAwaitDeath(t, c, r)
	testwait.Until(t, "three questions", func() bool { return len(r.datagrams()) >= 6 })
	select {
	case err := <-done:
		t.Fatalf("AwaitDeath returned %v, and the process lives", err)
	default:
	}
	n := s.Stats().Asked
	if took := time.Since(began); n > 1+uint64(took/askWait) {
		t.Errorf("asked %d times in %v, want once a second", n, took)
	}
}

func TestBirthOfOurselves(t *testing.T) {
	p, err := Lookup(int32(os.Getpid()))
	if err != nil {
		t.Fatal(err)
	}
	if p.birth() == "" || p.hasOtherBirth([]byte(p.birth())) {
		t.Errorf("our birth is %q, or is taken for another process's", p.birth())
	}
}

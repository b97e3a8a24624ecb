package pidprobe

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testwait"
)

// clientOf returns a client that asks servers at the given port.
func clientOf(port int) *Client { return &Client{Port: uint16(port), Names: []string{"own.example"}} }

// fakeServer answers each question with all of the lines. In these, PID and HOST stand for
// what was asked. fakeServer returns the server's port.
func fakeServer(t *testing.T, host string, lines ...string) int {
	t.Helper()
	conn, err := net.ListenPacket("udp", host+":0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	go func() {
		b := make([]byte, 512)
		for {
			n, from, err := conn.ReadFrom(b)
			if err != nil {
				return
			}
			q, ok := parseQuestion(b[:n])
			if !ok {
				t.Errorf("got %q, want a question", b[:n])
			}
			for _, l := range lines {
				l = strings.NewReplacer("PID", fmt.Sprint(q.pid), "HOST", string(q.host)).Replace(l)
				_, _ = conn.WriteTo([]byte(l), from)
			}
		}
	}()
	return conn.LocalAddr().(*net.UDPAddr).Port
}

func TestClientExists(t *testing.T) {
	s := serve(t, "127.0.0.1", ServerConfig{})
	c := clientOf(s.Addr().Port)
	z := start(t, "cat")
	z.becomeZombie()
	for _, x := range []struct {
		host string
		pid  int32
		want Verdict
	}{
		{"127.0.0.1", int32(os.Getpid()), Alive},
		{"127.0.0.1", 1<<31 - 1, Dead},
		{"127.0.0.1", z.pid(), Dead},
		{"localhost", int32(os.Getpid()), Alive},
		{"OWN.example", 1<<31 - 1, Dead},
		{hostname(), z.pid(), Dead},
	} {
		if v, err := c.Exists(t.Context(), x.host, x.pid); v != x.want || err != nil {
			t.Errorf("%s:%d: got %v, %v; want %v", x.host, x.pid, v, err, x.want)
		}
	}
	if got := s.Stats().Asked; got != 3 {
		t.Errorf("%d datagrams, want 3: the other names are names of this host", got)
	}
	for _, x := range []struct {
		host string
		pid  int32
		want error
	}{
		{"127.0.0.1", 0, ErrPID},
		{"localhost", -1, ErrPID},
		{"no-such-host.invalid", 1, ErrNoHost},
		{"", 1, ErrNoHost},
		{"two words", 1, ErrNoHost},
		{"line\nPIDR", 1, ErrNoHost},
		{strings.Repeat("h", 256), 1, ErrNoHost},
	} {
		if v, err := c.Exists(t.Context(), x.host, x.pid); v != Unknown || !errors.Is(err, x.want) {
			t.Errorf("%.20q:%d: got %v, %v; want unknown, %v", x.host, x.pid, v, err, x.want)
		}
	}
}

// The client ignores datagrams that do not answer its question.
func TestClientIgnoresOtherAnswers(t *testing.T) {
	port := fakeServer(t, "127.0.0.1",
		"EXIS 999999 0 HOST", "EXIS PID 0 other.example", "EXIS PID 2 HOST", "garbage", "PIDR PID HOST",
		"EXIS PID 1 HOST", "EXIS PID 0 HOST")
	if v, err := clientOf(port).Exists(t.Context(), "127.0.0.1", 7); v != Alive || err != nil {
		t.Errorf("got %v, %v; want alive", v, err)
	}
	port = fakeServer(t, "127.0.0.1", "UNKN PID na HOST", "EXIS PID 0 HOST")
	if v, err := clientOf(port).Exists(t.Context(), "127.0.0.1", 7); v != Unknown || err != nil {
		t.Errorf("a server that does not know: got %v, %v; want unknown", v, err)
	}
}

// The client ignores an answer from an address that it has not asked.
func TestClientChecksTheSource(t *testing.T) {
	asked, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer asked.Close()
	stranger, err := net.ListenPacket("udp", "127.0.0.2:0")
	if err != nil {
		t.Fatal(err)
	}
	defer stranger.Close()
	go func() {
		b := make([]byte, 512)
		_, from, err := asked.ReadFrom(b)
		if err != nil {
			return
		}
		_, _ = stranger.WriteTo([]byte("EXIS 7 0 127.0.0.1"), from)
		_, _ = asked.WriteTo([]byte("EXIS 7 1 127.0.0.1"), from)
	}()
	c := clientOf(asked.LocalAddr().(*net.UDPAddr).Port)
	if v, err := c.Exists(t.Context(), "127.0.0.1", 7); v != Alive || err != nil {
		t.Errorf("got %v, %v; want alive", v, err)
	}
}

func TestClientStopsWaiting(t *testing.T) {
	// No server listens, and the kernel reports that.
	began := time.Now()
	if v, err := clientOf(1).Exists(t.Context(), "127.0.0.1", 7); v != Unknown || !errors.Is(err, ErrNoAnswer) {
		t.Errorf("without a server: got %v, %v; want unknown, %v", v, err, ErrNoAnswer)
	}
	if took := time.Since(began); took > 4*time.Second {
		t.Errorf("without a server, Exists took %v, want at most 4s", took)
	}
	// A server listens, and never answers.
	c := clientOf(fakeServer(t, "127.0.0.1"))
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if v, err := c.Exists(ctx, "127.0.0.1", 7); v != Unknown || !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("with a silent server: got %v, %v; want unknown, %v", v, err, context.DeadlineExceeded)
	}
}

// If a question is lost, the client asks again.
func TestClientAsksAgain(t *testing.T) {
	conn, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	go func() {
		b := make([]byte, 512)
		for i := 0; ; i++ {
			_, from, err := conn.ReadFrom(b)
			if err != nil {
				return
			}
			if i == 1 {
				_, _ = conn.WriteTo([]byte("EXIS 7 1 127.0.0.1"), from)
			}
		}
	}()
	c := clientOf(conn.LocalAddr().(*net.UDPAddr).Port)
	if v, err := c.Exists(t.Context(), "127.0.0.1", 7); v != Alive || err != nil {
		t.Errorf("got %v, %v; want alive", v, err)
	}
}

func TestAwaitDeath(t *testing.T) {
	s := serve(t, "127.0.0.1", ServerConfig{})
	c := clientOf(s.Addr().Port)
	for _, host := range []string{"127.0.0.1", "localhost"} {
		x := start(t, "cat")
		done := make(chan error, 1)
		go func() { done <- c.AwaitDeath(t.Context(), host, x.pid()) }()
		if host == "127.0.0.1" {
			testwait.Until(t, "a question", func() bool { return s.Stats().Asked > 0 })
		}
		select {
		case err := <-done:
			t.Fatalf("%s: AwaitDeath returned %v, and the process lives", host, err)
		default:
		}
		x.becomeZombie()
		select {
		case err := <-done:
			if err != nil {
				t.Errorf("%s: %v", host, err)
			}
		case <-time.After(time.Minute):
			t.Errorf("%s: AwaitDeath has not returned within a minute", host)
		}
	}
	for host, port := range map[string]int{"127.0.0.1": 1, "localhost": 1} { // no server listens there
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		if err := clientOf(port).AwaitDeath(ctx, host, 1); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("%s: got %v, want %v", host, err, context.DeadlineExceeded)
		}
		cancel()
	}
	if err := c.AwaitDeath(t.Context(), "no-such-host.invalid", 1); !errors.Is(err, ErrNoHost) {
		t.Error(err)
	}
	if err := c.AwaitDeath(t.Context(), "localhost", 0); !errors.Is(err, ErrPID) {
		t.Error(err)
	}
	if err := c.Resolve(t.Context(), "no-such-host.invalid"); !errors.Is(err, ErrNoHost) {
		t.Error(err)
	}
}

func TestStream(t *testing.T) {
	s := serve(t, "127.0.0.1", ServerConfig{})
	st, err := clientOf(s.Addr().Port).Stream()
	if err != nil {
		t.Fatal(err)
	}
	own := int32(os.Getpid())
	const free = 1<<31 - 1
	for _, q := range []struct {
		host string
		pid  int32
		want Flags
	}{
		{"127.0.0.1", own, AllAnswers},
		{"127.0.0.1", free, AllAnswers},
		{"127.0.0.1", 1, IfDead},
		{"localhost", own, AllAnswers},
		{"localhost", free, IfAlive},
		{"own.example", free, IfDead},
	} {
		if err := st.Request(t.Context(), q.host, q.pid, q.want); err != nil {
			t.Fatal(err)
		}
	}
	var got []string
	for range 4 {
		a, err := st.Receive(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		got = append(got, fmt.Sprint(a))
	}
	slices.Sort(got)
	want := []string{
		fmt.Sprintf("{127.0.0.1 %d alive}", own),
		fmt.Sprintf("{127.0.0.1 %d dead}", free),
		fmt.Sprintf("{localhost %d alive}", own),
		fmt.Sprintf("{own.example %d dead}", free),
	}
	slices.Sort(want)
	if !slices.Equal(got, want) {
		t.Errorf("the answers are %q, want %q", got, want)
	}
	if n := st.Pending(); n != 1 { // the question that is answered only for a dead process
		t.Errorf("%d questions are pending, want 1", n)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := st.Receive(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("Receive with a cancelled context: got %v", err)
	}
	st.Forget()
	if n := st.Pending(); n != 0 {
		t.Errorf("%d questions are pending after Forget, want 0", n)
	}
	if err := st.Request(t.Context(), "127.0.0.1", 0, AllAnswers); !errors.Is(err, ErrPID) {
		t.Error(err)
	}
	if err := st.Request(t.Context(), "no-such-host.invalid", 1, AllAnswers); !errors.Is(err, ErrNoHost) {
		t.Error(err)
	}
	ended := make(chan error, 1)
	go func() {
		_, err := st.Receive(t.Context())
		ended <- err
	}()
	st.Close()
	if err := <-ended; !errors.Is(err, ErrClosed) {
		t.Errorf("Receive after Close: got %v, want %v", err, ErrClosed)
	}
}

func TestStreamIgnoresOtherAnswers(t *testing.T) {
	port := fakeServer(t, "127.0.0.1", "EXIS 999999 0 HOST", "EXIS PID 0 other", "EXIS PID 1 HOST", "EXIS PID 0 HOST")
	st, err := clientOf(port).Stream()
	if err != nil {
		t.Fatal(err)
	}
	defer st.Close()
	ask := func() Answer {
		t.Helper()
		if err := st.Request(t.Context(), "127.0.0.1", 7, AllAnswers); err != nil {
			t.Fatal(err)
		}
		a, err := st.Receive(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		return a
	}
	if a := ask(); a != (Answer{"127.0.0.1", 7, Alive}) {
		t.Errorf("got %+v, want that process 7 is alive", a)
	}
}

func TestPort(t *testing.T) {
	// Go knows the service "domain" also without /etc/services.
	for text, want := range map[string]uint16{"1": 1, "65535": 65535, "domain": 53, "0": 0, "65536": 0, "-1": 0, "no-such-service": 0, "99999999999999999999": 0} {
		got, err := Port(t.Context(), text)
		if got != want || (err == nil) != (want != 0) {
			t.Errorf("%q: got %d, %v; want %d", text, got, err, want)
		}
	}
	if got, err := Port(t.Context(), ""); got != DefaultPort || err != nil {
		t.Errorf("the default port is %d (%v), want %d unless /etc/services has another", got, err, DefaultPort)
	}
}

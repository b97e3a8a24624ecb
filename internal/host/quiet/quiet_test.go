package quiet

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func tcpPair(t testing.TB) (near, far *net.TCPConn) {
	ln, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	must(t, err)
	defer ln.Close()
	near, err = net.DialTCP("tcp", nil, ln.Addr().(*net.TCPAddr))
	must(t, err)
	far, err = ln.AcceptTCP()
	must(t, err)
	t.Cleanup(func() {
		near.Close()
		far.Close()
	})
	return near, far
}

// With one processor, the renewal runs only if the monitor thread preempts the work. The answers come from another
// process, because a timer or a system call of this one would wake that thread.
func TestBusyWorkAfterAReadStarvesNoGoroutine(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	near, far := tcpPair(t)
	file, err := far.File()
	must(t, err)
	defer file.Close()
	server := exec.Command("/bin/sh", "-c", `while read -r pause; do [ "$pause" = 0 ] || sleep "$pause"; echo; done`)
	server.Stdin, server.Stdout = file, file
	must(t, server.Start())
	defer server.Wait()
	defer near.Close()

	conn := Conn(near)
	ask := func(pause string) {
		_, err := io.WriteString(conn, pause+"\n")
		must(t, err)
		_, err = conn.Read(make([]byte, 1))
		must(t, err)
	}
	for _, earlier := range []int{0, 10, 11, 100} {
		for _, pause := range []string{"0", "0.002", "0.05"} {
			for range earlier {
				ask("0")
			}
			ask(pause)
			var renewed atomic.Bool
			go renewed.Store(true)
			for began := time.Now(); !renewed.Load(); {
				if time.Since(began) > 20*time.Second { // an undisturbed monitor thread sleeps for a minute
					t.Fatalf("after %d quick answers, and one that took %s s, a goroutine never ran", earlier, pause)
				}
			}
		}
	}
}

func TestLargeWritesArriveWholeAndUnmixed(t *testing.T) {
	near, far := tcpPair(t)
	must(t, near.SetWriteBuffer(64<<10))
	message := make([]byte, 2<<20)
	rand.Read(message)
	from, written := Conn(near), make(chan error, 2)
	for range 2 {
		go func() {
			n, err := from.Write(message)
			if n != len(message) {
				err = fmt.Errorf("wrote %d bytes: %v", n, err)
			}
			written <- err
		}()
	}
	to, got := Conn(far), make([]byte, 2*len(message))
	_, err := io.ReadFull(to, got)
	must(t, errors.Join(err, <-written, <-written))
	if !bytes.Equal(got, bytes.Repeat(message, 2)) {
		t.Error("other bytes have arrived")
	}
}

func TestResultsAreThoseOfPackageNet(t *testing.T) {
	read := func(c net.Conn) (int, error) { return c.Read(make([]byte, 8)) }
	write := func(c net.Conn) (int, error) { return c.Write([]byte("x")) }
	closed := func(near, _ *net.TCPConn) { near.Close() }
	late := func(near, _ *net.TCPConn) { near.SetDeadline(time.Unix(1, 0)) }
	for name, c := range map[string]struct {
		prepare func(near, far *net.TCPConn)
		call    func(net.Conn) (int, error)
		want    error
	}{
		"end":            {func(_, far *net.TCPConn) { far.Close() }, read, io.EOF},
		"reset":          {func(_, far *net.TCPConn) { far.SetLinger(0); far.Close() }, read, syscall.ECONNRESET},
		"closed, read":   {closed, read, net.ErrClosed},
		"closed, write":  {closed, write, net.ErrClosed},
		"late, read":     {late, read, os.ErrDeadlineExceeded},
		"late, write":    {late, write, os.ErrDeadlineExceeded},
		"half closed":    {func(near, _ *net.TCPConn) { near.CloseWrite() }, write, syscall.EPIPE},
		"deadline comes": {func(near, _ *net.TCPConn) { near.SetDeadline(time.Now().Add(time.Millisecond)) }, read, os.ErrDeadlineExceeded},
		"empty read":     {func(_, _ *net.TCPConn) {}, func(c net.Conn) (int, error) { return c.Read(nil) }, nil},
		"empty write":    {func(_, _ *net.TCPConn) {}, func(c net.Conn) (int, error) { return c.Write(nil) }, nil},
	} {
		result := func(wrap func(net.Conn) net.Conn) string {
			near, far := tcpPair(t)
			conn := wrap(near)
			c.prepare(near, far)
			n, err := c.call(conn)
			if !errors.Is(err, c.want) {
				t.Errorf("%s: got %v, want %v", name, err, c.want)
			}
			addresses := near.LocalAddr().String() + "->" + near.RemoteAddr().String()
			return strings.Replace(fmt.Sprintf("%d %T %v", n, err, err), addresses, "ADDRESSES", 1)
		}
		if got, want := result(Conn), result(func(c net.Conn) net.Conn { return c }); got != want {
			t.Errorf("%s: got %s, want %s", name, got, want)
		}
	}
}

func TestPipeCarriesWhatTryWriteHasTaken(t *testing.T) {
	r, w, err := os.Pipe()
	must(t, err)
	defer r.Close()
	message := make([]byte, 4<<20)
	rand.Read(message)
	fd, n := int(w.Fd()), 0 // Fd makes the pipe block
	for range 32 {
		n += TryWrite(fd, message[n:])
	}
	w.Close()
	got, err := io.ReadAll(Reader(r))
	if err != nil || !bytes.Equal(got, message[:n]) {
		t.Errorf("wrote %d bytes, and read %d: %v", n, len(got), err)
	}
}

func TestFileThatCanBlockIsReadAsUsual(t *testing.T) {
	r, w, err := os.Pipe()
	must(t, errors.Join(err, w.Close()))
	defer r.Close()
	r.Fd() // makes the pipe block
	regular, err := os.Create(filepath.Join(t.TempDir(), "file"))
	must(t, err)
	defer regular.Close()
	for _, f := range []*os.File{r, regular} {
		if Reader(f) != io.Reader(f) {
			t.Errorf("%s is read quietly", f.Name())
		}
	}
}

func TestGetwdAgreesWithPackageSyscall(t *testing.T) {
	long, removed := filepath.Join(t.TempDir(), strings.Repeat("x", 255)), t.TempDir()
	must(t, os.Mkdir(long, 0o700))
	for _, dir := range []string{"/", t.TempDir(), long, removed} {
		t.Chdir(dir)
		if dir == removed {
			must(t, os.Remove(dir))
		}
		if got, want := fmt.Sprint(Getwd()), fmt.Sprint(syscall.Getwd()); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func TestClockAgreesWithPackageUnix(t *testing.T) {
	var before, now, after unix.Timespec
	must(t, errors.Join(unix.ClockGettime(unix.CLOCK_MONOTONIC, &before), ClockGettime(unix.CLOCK_MONOTONIC, &now), unix.ClockGettime(unix.CLOCK_MONOTONIC, &after)))
	if now.Nano() < before.Nano() || now.Nano() > after.Nano() {
		t.Errorf("got %v between %v and %v", now, before, after)
	}
}

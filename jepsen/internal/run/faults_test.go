//go:build jepsen

package run_test

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/jepsen/disk"
	"github.com/lockerd/lockerd/jepsen/internal/netns"
	"github.com/lockerd/lockerd/jepsen/internal/proc"
	"github.com/lockerd/lockerd/jepsen/internal/run"
)

// dir is the path of the sandbox's tmpfs, or "" outside a sandbox.
var dir string

// TestMain runs the tests in a sandbox, like real runs.
func TestMain(m *testing.M) {
	os.Exit(sandboxed(m))
}

func sandboxed(m *testing.M) int {
	if run.Inside() {
		var err error
		if dir, _, err = run.Enter(); err != nil {
			fmt.Fprintln(os.Stderr, err)
			return 1
		}
		return m.Run()
	}
	if os.Geteuid() != 0 {
		return m.Run()
	}
	code, err := run.Sandbox(os.Stdout, os.Args[1:]...)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return code
}

func needSandbox(t *testing.T) {
	t.Helper()
	if dir == "" {
		t.Skip("faults need root, for namespaces and file systems")
	}
}

func newDisk(t *testing.T, name string) *disk.Disk {
	t.Helper()
	needSandbox(t)
	d, err := disk.New(dir, name)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	})
	return d
}

// TestPowerLossDropsUnsyncedData: after a power loss the disk has the synced data, and nothing
// else.
func TestPowerLossDropsUnsyncedData(t *testing.T) {
	d := newDisk(t, "power")
	synced, loose := filepath.Join(d.Dir, "synced"), filepath.Join(d.Dir, "loose")
	write := func(path string, sync bool) {
		t.Helper()
		f, err := os.Create(path)
		if err == nil {
			_, err = f.WriteString("x")
		}
		if sync {
			err = errors.Join(err, f.Sync())
		}
		if err := errors.Join(err, f.Close()); err != nil {
			t.Fatal(err)
		}
	}
	write(synced, true)
	write(loose, false)
	if err := d.PowerOff(); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(loose, nil, 0o600); err == nil {
		t.Error("the write succeeded on a disk without power")
	}
	if err := d.PowerOn(); err != nil {
		t.Fatal(err)
	}
	if b, err := os.ReadFile(synced); string(b) != "x" {
		t.Errorf("synced file: got %q, %v; want \"x\"", b, err)
	}
	if b, err := os.ReadFile(loose); len(b) > 0 {
		t.Errorf("unsynced file: got %q, %v; want nothing", b, err)
	}
}

func TestFrozenDiskBlocksWrites(t *testing.T) {
	d := newDisk(t, "stall")
	if err := d.Freeze(); err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() { done <- os.WriteFile(filepath.Join(d.Dir, "f"), []byte("x"), 0o600) }()
	select {
	case err := <-done:
		t.Fatalf("a write to a frozen disk returned %v, want it to wait", err)
	case <-time.After(200 * time.Millisecond):
	}
	if err := d.Thaw(); err != nil {
		t.Fatal(err)
	}
	if err := <-done; err != nil {
		t.Error(err)
	}
}

// patience is how long a test waits for a single step. A step that works never takes that long,
// even on a busy machine. Waits for a fault or a whole cluster allow four times as long.
const patience = 30 * time.Second

// TestSlowDiskDelaysWrites: a slow disk pauses again and again. The test writes and syncs until
// several writes have waited for the end of a pause. A few writes may get through between two
// pauses, which is fine.
func TestSlowDiskDelaysWrites(t *testing.T) {
	d := newDisk(t, "slow")
	f, err := os.Create(filepath.Join(d.Dir, "f"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	const waits, pause = 5, 50 * time.Millisecond
	end, err := d.Slow(pause)
	if err != nil {
		t.Fatal(err)
	}
	writes, waited := 0, 0
	for began := time.Now(); waited < waits && time.Since(began) < patience; writes++ {
		at := time.Now()
		_, err := f.WriteString("x")
		if err := errors.Join(err, f.Sync()); err != nil {
			t.Error(err)
		}
		if time.Since(at) > pause/2 {
			waited++
		}
	}
	pauses, err := end()
	if err != nil {
		t.Fatal(err)
	}
	if waited < waits || pauses < waits {
		t.Errorf("%d of %d synced writes waited, in %d pauses of %v; want at least 5 of each", waited, writes, pauses, pause)
	}
	if err := d.Freeze(); err != nil {
		t.Errorf("freeze after the end of the slowdown: %v", err)
	}
	if err := d.Thaw(); err != nil {
		t.Error(err)
	}
}

func TestFullDiskRefusesWrites(t *testing.T) {
	d := newDisk(t, "full")
	if err := d.Fill(0); err != nil {
		t.Fatal(err)
	}
	big := make([]byte, 1<<20)
	if err := os.WriteFile(filepath.Join(d.Dir, "f"), big, 0o600); !errors.Is(err, unix.ENOSPC) {
		t.Errorf("write to a full disk: got %v, want ENOSPC", err)
	}
	if err := d.Empty(); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(d.Dir, "f"), big, 0o600); err != nil {
		t.Error(err)
	}
}

func TestNetworkFaultsTakeEffect(t *testing.T) {
	needSandbox(t)
	w, err := netns.New(2)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := w.Close(); err != nil {
			t.Error(err)
		}
	})
	a, b := w.Hosts()[0], w.Hosts()[1]
	listen := func(h *netns.Host) {
		var ln net.Listener
		err := h.Within(func() (err error) { ln, err = net.Listen("tcp", h.IP+":7"); return err })
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = ln.Close() })
	}
	listen(a)
	listen(b)
	dial := func(from, to *netns.Host) (err error) {
		return from.Within(func() error {
			// This is an IP address, so Dial connects on this thread. For a host name it could
			// use another thread, which would be in another network namespace.
			d := net.Dialer{Timeout: 300 * time.Millisecond}
			c, err := d.Dial("tcp", to.IP+":7")
			if err == nil {
				_ = c.Close()
			}
			return err
		})
	}
	for name, c := range map[string]struct {
		inject func() error
		ok     func(err error) bool
	}{
		"cut":    {func() error { return b.Cut(a.IP) }, os.IsTimeout},
		"mute":   {func() error { return a.Cut(b.IP) }, os.IsTimeout},
		"reset":  {func() error { return b.Reset(a.IP) }, func(err error) bool { return errors.Is(err, unix.ECONNREFUSED) }},
		"unplug": {b.Unplug, func(err error) bool { return err != nil }},
		"lose":   {func() error { return b.Lose(99) }, os.IsTimeout},
	} {
		// A link that was down needs a moment to come up.
		err := dial(a, b)
		for end := time.Now().Add(patience); err != nil && time.Now().Before(end); {
			err = dial(a, b)
		}
		if err != nil {
			t.Fatalf("before %s: %v", name, err)
		}
		if err := c.inject(); err != nil {
			t.Fatal(err)
		}
		// The strongest loss still lets one packet in a hundred through, and a busy machine may
		// answer late. So try until the fault shows.
		worked := false
		for end := time.Now().Add(patience); !worked && time.Now().Before(end); {
			err = dial(a, b)
			worked = c.ok(err)
		}
		if !worked {
			t.Errorf("%s: a connection attempt returned %v, which this fault does not cause", name, err)
		}
		if err := b.Heal(); err != nil {
			t.Error(err)
		}
		if err := a.Heal(); err != nil {
			t.Error(err)
		}
	}
	t.Run("deafen", func(t *testing.T) { checkDeafen(t, a, b) })
	t.Run("delay", func(t *testing.T) { checkDelay(t, a, b) })
}

// checkDeafen checks that a deaf port receives nothing, and that another port still receives
// datagrams.
func checkDeafen(t *testing.T, a, b *netns.Host) {
	var from net.PacketConn
	ports := map[string]net.PacketConn{"7": nil, "8": nil}
	listen := func(h *netns.Host, port string) (c net.PacketConn) {
		err := h.Within(func() (err error) { c, err = net.ListenPacket("udp", h.IP+":"+port); return err })
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = c.Close() })
		return c
	}
	from = listen(a, "0")
	for p := range ports {
		ports[p] = listen(b, p)
	}
	if err := b.Deafen("7"); err != nil {
		t.Fatal(err)
	}
	for _, p := range []string{"7", "8"} {
		if _, err := from.WriteTo([]byte("x"), ports[p].LocalAddr()); err != nil {
			t.Fatal(err)
		}
	}
	receives := func(p string, within time.Duration) bool {
		if err := ports[p].SetReadDeadline(time.Now().Add(within)); err != nil {
			t.Fatal(err)
		}
		_, _, err := ports[p].ReadFrom(make([]byte, 1))
		return err == nil
	}
	// The datagram to port 7 was sent first. If that port were not deaf, it would have its
	// datagram by the time port 8 has one. So a short wait is enough for port 7.
	if !receives("8", patience) || receives("7", 10*time.Millisecond) {
		t.Error("port 7 has received a datagram, or port 8 has not; want only port 7 deaf")
	}
	if err := b.Heal(); err != nil {
		t.Fatal(err)
	}
}

// checkDelay checks that all delayed packets arrive, late and complete. If packets may
// overtake each other, some must arrive out of order. Otherwise all must stay in order.
func checkDelay(t *testing.T, a, b *netns.Host) {
	const packets, least, most = 50, 30 * time.Millisecond, 60 * time.Millisecond
	var from, to net.PacketConn
	for h, c := range map[*netns.Host]*net.PacketConn{a: &from, b: &to} {
		err := h.Within(func() (err error) { *c, err = net.ListenPacket("udp", h.IP+":7"); return err })
		if err != nil {
			t.Fatal(err)
		}
		defer (*c).Close()
	}
	for _, overtake := range []bool{false, true} {
		if err := b.Delay(least, most, overtake); err != nil {
			t.Fatal(err)
		}
		began := time.Now()
		body := make([]byte, 1200)
		for i := range packets {
			body[0] = byte(i)
			if _, err := from.WriteTo(body, to.LocalAddr()); err != nil {
				t.Fatal(err)
			}
		}
		if err := to.SetReadDeadline(began.Add(patience)); err != nil {
			t.Fatal(err)
		}
		overtaken, last := 0, -1
		for i := range packets {
			n, _, err := to.ReadFrom(body)
			if err != nil || n != len(body) {
				t.Fatalf("packet %d: got %d bytes, %v; want the whole packet", i, n, err)
			}
			if took := time.Since(began); i == 0 && took < least {
				t.Errorf("the first packet took %v, want at least %v", took, least)
			}
			if int(body[0]) < last {
				overtaken++
			}
			last = int(body[0])
		}
		if overtake != (overtaken > 0) {
			t.Errorf("overtake %v: %d packets arrived out of order", overtake, overtaken)
		}
		if n := b.Delayed(); n < packets {
			t.Errorf("%d packets were delayed, want at least %d", n, packets)
		}
		// A stream of any size gets through. The kernel offloads checksums and segmentation to the
		// network device. A header before each frame says what is still to do. Delay must pass this
		// header on, or the receiving kernel cannot handle the frame.
		if err := stream(a, b, 1<<20); err != nil {
			t.Errorf("overtake %v: %v", overtake, err)
		}
		err := b.Heal()
		if err != nil {
			t.Fatal(err)
		}
		// If even one packet of a stream is delayed, the stream takes at least the shortest
		// delay (the constant least). So a faster stream proves that the heal has ended the delay.
		free := false
		began = time.Now()
		for !free && err == nil && time.Since(began) < patience {
			at := time.Now()
			err = stream(b, a, 1<<10)
			free = time.Since(at) < least
		}
		if !free {
			t.Errorf("after the heal: %v, want no packet delayed", err)
		}
	}
}

// stream sends n bytes from host a to host b.
func stream(a, b *netns.Host, n int) error {
	var ln net.Listener
	err := b.Within(func() (err error) { ln, err = net.Listen("tcp", b.IP+":0"); return err })
	if err != nil {
		return err
	}
	defer ln.Close()
	got := make(chan error, 1)
	go func() {
		c, err := ln.Accept()
		if err != nil {
			got <- err
			return
		}
		defer c.Close()
		all, err := io.ReadAll(c)
		if err == nil && len(all) != n {
			err = fmt.Errorf("got %d bytes, want %d", len(all), n)
		}
		got <- err
	}()
	var c net.Conn
	err = a.Within(func() (err error) {
		c, err = (&net.Dialer{Timeout: patience}).Dial("tcp", ln.Addr().String())
		return err
	})
	if err != nil {
		return err
	}
	err = c.SetDeadline(time.Now().Add(patience))
	if err == nil {
		_, err = c.Write(make([]byte, n))
	}
	return errors.Join(err, c.Close(), <-got)
}

func TestStoppedProcessDoesNothing(t *testing.T) {
	needSandbox(t)
	p := &proc.Proc{Name: "counter", Path: "/bin/sh", Args: []string{"-c", "while :; do echo x; done"}, Log: filepath.Join(dir, "counter.log")}
	if err := p.Start(func(f func() error) error { return f() }); err != nil {
		t.Fatal(err)
	}
	defer p.Kill()
	size := func() int64 {
		i, err := os.Stat(p.Log)
		if err != nil {
			t.Fatal(err)
		}
		return i.Size()
	}
	if err := p.Stop(); err != nil {
		t.Fatal(err)
	}
	was := size()
	time.Sleep(50 * time.Millisecond) // a stopped process writes nothing, however long we wait
	if is := size(); is != was {
		t.Errorf("the process wrote %d bytes while it was stopped, want none", is-was)
	}
	if err := p.Continue(); err != nil {
		t.Fatal(err)
	}
	testwait.Until(t, "the process to continue after SIGCONT", func() bool { return size() != was })
	if p.Kill(); len(p.EndedAlone()) > 0 {
		t.Errorf("EndedAlone is %v after we killed the process, want none", p.EndedAlone())
	}
}

// TestUnexpectedProcessEndIsNoticed: EndedAlone lists a process that ended by itself.
func TestUnexpectedProcessEndIsNoticed(t *testing.T) {
	needSandbox(t)
	p := &proc.Proc{Name: "brief", Path: "/bin/false", Log: filepath.Join(dir, "brief.log")}
	if err := p.Start(func(f func() error) error { return f() }); err != nil {
		t.Fatal(err)
	}
	<-p.Ended()
	if got := p.EndedAlone(); len(got) != 1 {
		t.Errorf("EndedAlone is %v, want one process", got)
	}
}

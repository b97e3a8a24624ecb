package main

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// TestMain lets the test binary run as lockerd.
func TestMain(m *testing.M) {
	if os.Getenv("TEST_MAIN_OF_LOCKERD") != "" {
		main()
	}
	os.Exit(testenv.Isolated(m).Run())
}

// daemon is a running lockerd process.
type daemon struct {
	t     *testing.T
	cmd   *exec.Cmd
	lines chan string // new lines of its log
	seen  []string    // lines already taken from the channel
}

// command returns a command that runs lockerd with free ports on loopback. Options in args
// override these.
func command(t *testing.T, args ...string) *exec.Cmd {
	t.Helper()
	base := []string{
		"--port", "0", "--pidstat-port", "0", "--peer", "127.0.0.1:0", "--gossip", "127.0.0.1:0", "--http", "127.0.0.1:0", "--admin", "off",
		"--data-dir", filepath.Join(t.TempDir(), "data"), "--name", "n1",
	}
	cmd := exec.CommandContext(t.Context(), os.Args[0], append(base, args...)...)
	cmd.Env = append(os.Environ(), "TEST_MAIN_OF_LOCKERD=1")
	return cmd
}

func start(t *testing.T, cmd *exec.Cmd) *daemon {
	t.Helper()
	out, err := cmd.StderrPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	d := &daemon{t: t, cmd: cmd, lines: make(chan string, 10_000)}
	go func() {
		defer close(d.lines)
		for sc := bufio.NewScanner(out); sc.Scan(); {
			d.lines <- sc.Text()
		}
	}()
	t.Cleanup(func() {
		if cmd.ProcessState == nil {
			cmd.Process.Kill()
			cmd.Wait()
		}
	})
	return d
}

// logged returns a line of the log that contains the given text. If there is none yet, it waits
// for one, for at most 20 s.
func (d *daemon) logged(text string) string {
	d.t.Helper()
	for _, line := range d.seen {
		if strings.Contains(line, text) {
			return line
		}
	}
	timeout := time.After(20 * time.Second)
	for {
		select {
		case line, ok := <-d.lines:
			if !ok {
				d.t.Fatalf("lockerd ended and has not logged %q:\n%s", text, strings.Join(d.seen, "\n"))
			}
			d.seen = append(d.seen, line)
			if strings.Contains(line, text) {
				return line
			}
		case <-timeout:
			d.t.Fatalf("lockerd has not logged %q within 20 s:\n%s", text, strings.Join(d.seen, "\n"))
		}
	}
}

// end waits until the process has ended, and returns its exit code.
func (d *daemon) end() int {
	for line := range d.lines {
		d.seen = append(d.seen, line)
	}
	d.cmd.Wait()
	return d.cmd.ProcessState.ExitCode()
}

// field returns the value of name=value in a line of the log.
func field(line, name string) string {
	m := regexp.MustCompile(name + `=(\S+)`).FindStringSubmatch(line)
	if m == nil {
		return ""
	}
	return m[1]
}

func TestDaemonStartsServesAndStops(t *testing.T) {
	notices, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: filepath.Join(t.TempDir(), "notify"), Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	defer notices.Close()
	notices.SetReadDeadline(time.Now().Add(30 * time.Second))
	// told returns the next message to systemd.
	told := func() string {
		b := make([]byte, 100)
		n, err := notices.Read(b)
		if err != nil {
			t.Fatal(err)
		}
		return string(b[:n])
	}
	cmd := command(t)
	cmd.Env = append(cmd.Env, "NOTIFY_SOCKET="+notices.LocalAddr().String())
	d := start(t, cmd)
	line := d.logged("serving")
	if s := told(); s != "READY=1\n" {
		t.Errorf("systemd was told %q, want READY=1", s)
	}
	d.logged("leading")
	// If the election was slow, the node has closed its client port for lack of a leader. The
	// port opens again a moment after the election.
	for until := time.Now().Add(20 * time.Second); ; time.Sleep(10 * time.Millisecond) {
		resp, err := http.Get("http://" + field(line, "http") + "/readyz")
		if err != nil {
			t.Fatal(err)
		}
		body, _ := io.ReadAll(resp.Body)
		resp.Body.Close()
		if resp.StatusCode == http.StatusOK {
			break
		}
		if time.Now().After(until) {
			t.Fatalf("/readyz: status %d, want 200: %s", resp.StatusCode, body)
		}
	}
	c, err := net.Dial("tcp", field(line, "clients"))
	if err != nil {
		t.Fatal(err)
	}
	c.SetDeadline(time.Now().Add(10 * time.Second))
	io.WriteString(c, "user u\nlock a\nblock 1\nLOCK\nEOF\n")
	if answer, _ := io.ReadAll(c); !strings.Contains(string(answer), "locked 1") {
		t.Errorf("LOCK was answered with %q, want \"locked 1\"", answer)
	}
	c.Close()

	cmd.Process.Signal(syscall.SIGHUP)
	d.logged("SIGHUP: keys, certificates and lock rules were read again")
	began := time.Now()
	cmd.Process.Signal(syscall.SIGTERM)
	if code := d.end(); code != 0 {
		t.Errorf("exit code %d, want 0:\n%s", code, strings.Join(d.seen, "\n"))
	}
	if took := time.Since(began); took > 3*stopTime {
		t.Errorf("lockerd stopped after %v, want at most %v", took, 3*stopTime)
	}
	if s := told(); s != "STOPPING=1\n" {
		t.Errorf("systemd was told %q, want STOPPING=1", s)
	}
}

func TestExitCodes(t *testing.T) {
	d := start(t, command(t))
	line := d.logged("serving")
	_, port, _ := net.SplitHostPort(field(line, "clients"))
	dir := t.TempDir()
	busy := filepath.Join(dir, "busy")
	ln, err := net.Listen("unix", busy)
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	plain := filepath.Join(dir, "file")
	if err := os.WriteFile(plain, []byte("mine"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		args string
		code int
		want string
	}{
		{"--port " + port, 98, "address already in use"},
		{"--http " + field(line, "http"), 98, "give another port with --http"},
		{"--path " + busy, 98, "--path"},
		{"--path " + plain, 69, "not a socket"},
		{"--path " + dir + "/" + strings.Repeat("x", 120), 69, "107 bytes"},
		{"--data-dir " + field(line, "data"), 69, "lockerd: "},
		{"--data-dir " + plain, 69, "--data-dir"},
		{"--host 192.0.2.77 --plaintext any", 69, "cannot assign requested address"},
		{"--bogus", 64, "unknown option --bogus"},
		{"--agent", 64, "--join"},
	} {
		cmd := command(t, strings.Fields(c.args)...)
		out, _ := cmd.CombinedOutput()
		// Raft may have logged something before. The error is the last line.
		lines := strings.Split(strings.TrimSpace(string(out)), "\n")
		last := lines[len(lines)-1]
		if code := cmd.ProcessState.ExitCode(); code != c.code {
			t.Errorf("%s: exit code %d, want %d: %s", c.args, code, c.code, out)
		}
		if !strings.HasPrefix(last, "lockerd: ") || !strings.Contains(last, c.want) {
			t.Errorf("%s: the last line is %q, want an error with %q", c.args, last, c.want)
		}
	}
	if b, _ := os.ReadFile(plain); string(b) != "mine" {
		t.Errorf("the file given with --path now contains %q, want it unchanged, as it is no socket", b)
	}
}

func TestUnixSocketOfKilledNodeIsReplaced(t *testing.T) {
	path := filepath.Join(t.TempDir(), "sock")
	first := start(t, command(t, "--path", path))
	first.logged("serving")
	first.cmd.Process.Kill() // so it cannot remove its socket
	first.end()
	second := start(t, command(t, "--path", path))
	second.logged("serving")
	fi, err := os.Stat(path)
	if err != nil || fi.Mode().Perm() != 0o777 {
		t.Errorf("got socket %v, %v; want mode 0777", fi, err)
	}
	second.cmd.Process.Signal(syscall.SIGINT)
	if code := second.end(); code != 0 {
		t.Errorf("exit code %d after SIGINT, want 0", code)
	}
	if _, err := os.Stat(path); err == nil {
		t.Error("the socket still exists after SIGINT")
	}
}

func TestHelpAndVersion(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	for arg, want := range map[string]string{"--help": "Exit status:", "--version": "Version: " + version + "\n", "-vers": "Version: ", "-v": "Version: ", "-V": "Version: ", "-h": shortHelp} {
		cmd := exec.CommandContext(ctx, os.Args[0], arg)
		cmd.Env = append(os.Environ(), "TEST_MAIN_OF_LOCKERD=1")
		out, err := cmd.Output()
		if err != nil || !strings.Contains(string(out), want) {
			t.Errorf("%s: %v, output %.80q, want %q in it", arg, err, out, want)
		}
	}
}

func TestNotifyWritesToAbstractSocket(t *testing.T) {
	name := "@" + t.TempDir() // unique on this host
	ln, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: name, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	if err := notify(name, "READY=1\n"); err != nil {
		t.Fatal(err)
	}
	ln.SetReadDeadline(time.Now().Add(5 * time.Second))
	b := make([]byte, 100)
	if n, err := ln.Read(b); err != nil || string(b[:n]) != "READY=1\n" {
		t.Errorf("got %q, %v; want READY=1", b[:n], err)
	}
	if err := notify("", "READY=1\n"); err != nil {
		t.Errorf("notify without a socket returned %v, want no error", err)
	}
	if notify("relative", "READY=1\n") == nil {
		t.Error("notify accepted a relative path, want an error")
	}
}

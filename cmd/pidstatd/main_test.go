package main

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/settings/getopt"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// TestMain lets the test binary run as pidstatd.
func TestMain(m *testing.M) {
	if os.Getenv("PIDSTATD_TEST_MAIN") != "" {
		main()
	}
	os.Exit(testenv.Isolated(m).Run())
}

// command returns a command that runs pidstatd.
func command(t *testing.T, args ...string) *exec.Cmd {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), os.Args[0], args...)
	cmd.Env = append(os.Environ(), "PIDSTATD_TEST_MAIN=1")
	return cmd
}

// ask sends a datagram and returns the answer. It waits for at most 5 s.
func ask(t *testing.T, port int, text string) (string, error) {
	t.Helper()
	conn, err := net.Dial("udp", fmt.Sprint("127.0.0.1:", port))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := conn.Write([]byte(text)); err != nil {
		t.Fatal(err)
	}
	_ = conn.SetReadDeadline(time.Now().Add(5 * time.Second))
	b := make([]byte, 512)
	n, err := conn.Read(b)
	return string(b[:n]), err
}

// foreground starts pidstatd --nofork and returns its port.
func foreground(t *testing.T, args ...string) (*exec.Cmd, int) {
	t.Helper()
	cmd := command(t, append([]string{"--nofork", "--host", "127.0.0.1", "--port", testenv.FreePort(t)}, args...)...)
	out, err := cmd.StderrPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	in := bufio.NewReader(out)
	line, err := in.ReadString('\n')
	if err != nil {
		t.Fatal(err)
	}
	go func() { _, _ = io.Copy(io.Discard, in) }()
	_, port, _ := strings.Cut(strings.TrimSpace(line), "127.0.0.1:")
	n, err := strconv.Atoi(port)
	if err != nil {
		t.Fatalf("pidstatd logged %q, want the address that it serves on", line)
	}
	return cmd, n
}

func TestForegroundServesUntilASignal(t *testing.T) {
	for _, sig := range []syscall.Signal{syscall.SIGTERM, syscall.SIGINT} {
		cmd, port := foreground(t)
		for range 3 {
			got, err := ask(t, port, "PIDR 1 h\n")
			if err != nil || got != "EXIS 1 1 h" {
				t.Fatalf("got answer %q, %v; want EXIS 1 1 h", got, err)
			}
			if _, err := net.Dial("udp", fmt.Sprint("127.0.0.1:", port)); err != nil {
				t.Fatal(err)
			}
		}
		if err := cmd.Process.Signal(sig); err != nil {
			t.Fatal(err)
		}
		if err := cmd.Wait(); err != nil {
			t.Errorf("pidstatd ended with %v after %v, want status 0", err, sig)
		}
	}
}

func TestDebugLogsCounters(t *testing.T) {
	port := testenv.FreePort(t)
	cmd := command(t, "--debug", "--host", "127.0.0.1", "--port", port)
	out, err := cmd.StderrPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	in := bufio.NewScanner(out)
	n, _ := strconv.Atoi(port)
	for _, want := range []string{"serving on 127.0.0.1:" + port, "1 datagrams received, 1 answered, 0 invalid, 0 over the limits, 0 death notices sent", "stopped"} {
		if !in.Scan() || !strings.HasSuffix(in.Text(), want) {
			t.Fatalf("pidstatd logged %q, want %q", in.Text(), want)
		}
		switch {
		case strings.HasPrefix(want, "serving"):
			if _, err := ask(t, n, "PIDR 1 h"); err != nil {
				t.Fatal(err)
			}
		case strings.HasPrefix(want, "1"):
			if err := cmd.Process.Signal(syscall.SIGTERM); err != nil {
				t.Fatal(err)
			}
		}
	}
	if err := cmd.Wait(); err != nil {
		t.Error(err)
	}
}

func TestServesAfterBadQuestions(t *testing.T) {
	_, port := foreground(t)
	conn, err := net.Dial("udp", fmt.Sprint("127.0.0.1:", port))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	for _, text := range []string{"PIDR abc", "PIDR", "", "\x00", "PIDR -1 h 7", strings.Repeat("PIDR ", 10_000)} {
		if _, err := conn.Write([]byte(text)); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := ask(t, port, fmt.Sprintf("PIDR %d", os.Getpid())); err != nil || !strings.HasPrefix(got, fmt.Sprintf("EXIS %d 1 ", os.Getpid())) {
		t.Errorf("got answer %q, %v; want that process %d exists", got, err, os.Getpid())
	}
}

func TestBackgroundProcessIsADaemon(t *testing.T) {
	port := testenv.FreePort(t)
	cmd := command(t, "-po", port)
	// Run returns only when the background process, too, has closed these pipes.
	var out, errs bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errs
	cmd.WaitDelay = 10 * time.Second
	if err := cmd.Run(); err != nil {
		t.Fatalf("%v: %s", err, errs.String())
	}
	pid := servesOn(t, port)
	t.Cleanup(func() { _ = syscall.Kill(pid, syscall.SIGKILL) })
	if out.Len()+errs.Len() > 0 {
		t.Errorf("pidstatd printed %q and %q, want nothing", out.String(), errs.String())
	}
	n, _ := strconv.Atoi(port)
	if got, err := ask(t, n, "PIDR 1 h"); err != nil || got != "EXIS 1 1 h" {
		t.Fatalf("got answer %q, %v; want EXIS 1 1 h", got, err)
	}
	for _, fd := range []string{"0", "1", "2"} {
		if got, err := os.Readlink(fmt.Sprintf("/proc/%d/fd/%s", pid, fd)); err != nil || got != "/dev/null" {
			t.Errorf("descriptor %s is %s, %v; want /dev/null", fd, got, err)
		}
	}
	if got, err := os.Readlink(fmt.Sprintf("/proc/%d/cwd", pid)); err != nil || got != "/" {
		t.Errorf("the working directory is %s, %v; want /", got, err)
	}
	if sid := session(t, pid); sid != pid {
		t.Errorf("the session is %d, want a new one, %d", sid, pid)
	}

	// A second pidstatd reports that the port is in use before it goes to the background.
	second := command(t, "--port", port)
	text, err := second.CombinedOutput()
	var exit *exec.ExitError
	if !errors.As(err, &exit) || exit.ExitCode() != exitInUse || !strings.Contains(string(text), "address already in use (another pidstatd or a lockerd uses this port; ") {
		t.Errorf("a second pidstatd: %v, want exit %d and that the port is in use; printed %q", err, exitInUse, text)
	}

	if err := syscall.Kill(pid, syscall.SIGHUP); err != nil {
		t.Fatal(err)
	}
	if got, err := ask(t, n, "PIDR 1 h"); err != nil || got != "EXIS 1 1 h" {
		t.Fatalf("after SIGHUP: got answer %q, %v; want EXIS 1 1 h", got, err)
	}
	if err := syscall.Kill(pid, syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	// Then the port is free again.
	deadline := time.Now().Add(5 * time.Second)
	for {
		conn, err := net.ListenPacket("udp", ":"+port)
		if err == nil {
			conn.Close()
			break
		}
		if time.Now().After(deadline) {
			t.Fatal("the port is still in use 5 s after SIGTERM")
		}
		time.Sleep(time.Millisecond)
	}
}

// session returns the session ID of a process.
func session(t *testing.T, pid int) int {
	t.Helper()
	sid, _, errno := syscall.RawSyscall(syscall.SYS_GETSID, uintptr(pid), 0, 0)
	if errno != 0 {
		t.Fatal(errno)
	}
	return int(sid)
}

// servesOn returns the pid of the pidstatd whose command line ends with the port.
func servesOn(t *testing.T, port string) int {
	t.Helper()
	names, err := filepath.Glob("/proc/[0-9]*/cmdline")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		text, _ := os.ReadFile(name)
		if strings.HasPrefix(string(text), os.Args[0]+"\x00") && strings.HasSuffix(string(text), "\x00"+port+"\x00") {
			pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(name)))
			return pid
		}
	}
	t.Fatal("no pidstatd runs in the background")
	return 0
}

func TestCommandLine(t *testing.T) {
	for _, c := range []struct {
		args []string
		code int
		out  string // the beginning of the standard output
		err  string // the beginning of the standard error output
	}{
		{[]string{"--help"}, 0, "pidstatd - tell", ""},
		{[]string{"-h", "--port", "7"}, 0, "pidstatd - tell", ""},
		{[]string{"-version"}, 0, "Version: ", ""},
		{[]string{"--VERS"}, 0, "Version: ", ""},
		{[]string{"--frob"}, getopt.ExitUsage, "", "%Error: unknown option --frob, see pidstatd --help"},
		{[]string{"word"}, getopt.ExitUsage, "", `%Error: "word" is not an option`},
		{[]string{"--port"}, getopt.ExitUsage, "", "%Error: option --port requires a value"},
		{[]string{"--port=0"}, getopt.ExitUsage, "", "%Error: --port: port 0: numbers go from 1 to 65535"},
		{[]string{"--port", "no-such-service"}, getopt.ExitUsage, "", "%Error: --port: "},
		{[]string{"--rate", "x"}, getopt.ExitUsage, "", "%Error: option --rate: \"x\": wants a whole number"},
		{[]string{"--host", "192.0.2.1", "--port", "7777"}, exitCannotServe, "", "pidstatd: cannot open the pidstat port: "},
	} {
		var out, errs bytes.Buffer
		code := run(c.args, &out, &errs)
		if code != c.code || !strings.HasPrefix(out.String(), c.out) || !strings.HasPrefix(errs.String(), c.err) ||
			(c.err == "") != (errs.Len() == 0) || strings.Count(errs.String(), "\n") > 1 {
			t.Errorf("%q: exit %d, %.60q, %q; want %d, %q, %q", c.args, code, out.String(), errs.String(), c.code, c.out, c.err)
		}
	}
}

func TestHelpHasEveryOption(t *testing.T) {
	var out bytes.Buffer
	run([]string{"--help"}, &out, io.Discard)
	for _, name := range []string{"--help", "--version", "--debug", "--port", "--nofork", "--host", "--rate", "--source-rate"} {
		if !strings.Contains(out.String(), " "+name+" ") {
			t.Errorf("%s is not in the help", name)
		}
	}
}

package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/jepsen/internal/run"
)

func TestServeFinishesDownloadsBeforeItEnds(t *testing.T) {
	const size = 64 << 20 // more than the buffers of a connection can take
	dir := t.TempDir()
	big := filepath.Join(dir, "big")
	if err := os.WriteFile(big, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(big, size); err != nil {
		t.Fatal(err)
	}
	c := exec.CommandContext(t.Context(), "/proc/self/exe", "serve", "--store", dir, "127.0.0.1:0")
	c.Args[0] = "jx"
	out, err := c.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		_ = c.Process.Kill()
		_ = c.Wait()
	}()
	line, err := bufio.NewReader(out).ReadString('\n')
	if err != nil {
		t.Fatal(err)
	}
	addr, _, _ := strings.Cut(strings.TrimPrefix(line, "http://"), "/")

	idle, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer idle.Close()
	fmt.Fprint(idle, "HEAD / HTTP/1.1\r\nHost: jx\r\n\r\n")
	if _, err := idle.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	download, err := http.Get("http://" + addr + "/big")
	if err != nil {
		t.Fatal(err)
	}
	defer download.Body.Close()
	if err := c.Process.Signal(os.Interrupt); err != nil {
		t.Fatal(err)
	}
	// Wait until the shutdown has begun: at that point the server closes its idle connections.
	if _, err := io.Copy(io.Discard, idle); err != nil {
		t.Fatal(err)
	}
	if n, err := io.Copy(io.Discard, download.Body); n != size || err != nil {
		t.Errorf("the download ended after %d of %d bytes: %v", n, size, err)
	}
}

func TestRunWithoutVerdictMayStillBeRunning(t *testing.T) {
	root := t.TempDir()
	now := filepath.Join(root, "now")
	if err := errors.Join(os.Mkdir(now, 0o700), run.SaveConfig(run.Config{Store: now})); err != nil {
		t.Fatal(err)
	}
	if all := stored(root); len(all) != 1 || !strings.Contains(string(all[0].Verdict), "still running") {
		t.Errorf("got %+v, want one run that may still be running", all)
	}
}

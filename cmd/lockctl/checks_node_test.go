package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

// A real server loses its data directory, and then its admin socket. No check may pass in silence.
func TestChecksNoticeWhatARealNodeHasLost(t *testing.T) {
	dir := t.TempDir()
	path := func(name string) string { return filepath.Join(dir, name) }
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(os.WriteFile(path("conf"), []byte("[[rule]]\nprefix = \"secret/\"\nlist = [\"user:ann\"]\n"), 0o600))
	log, err := os.Create(path("log"))
	must(err)
	defer log.Close()
	socket := path("admin")
	cmd := exec.CommandContext(t.Context(), testenv.Program(t, "lockerd"), "--port", "0", "--pidstat-port", "0", "--peer", "127.0.0.1:0", "--gossip", "off",
		"--http", "127.0.0.1:0", "--data-dir", path("data"), "--name", "n1", "--admin", socket, "--config", path("conf"))
	cmd.Stderr = log
	must(cmd.Start())
	defer cmd.Wait()
	defer cmd.Process.Kill()
	var web []string
	testwait.Until(t, "lockerd serves", func() bool {
		text, _ := os.ReadFile(path("log"))
		web = regexp.MustCompile(`serving: .* http=(\S+) `).FindStringSubmatch(string(text))
		return web != nil
	})
	runAs(t, true, socket)
	await := func(args string, code int, want string) (said string) {
		t.Helper()
		testwait.Within(t, time.Minute, args, func() error {
			got, out, errs := lockctl(t, web[1], args)
			if said = out + errs; got != code || !regexp.MustCompile(want).MatchString(said) {
				return fmt.Errorf("got %d, %q; want %d, %q", got, said, code, want)
			}
			return nil
		})
		return said
	}
	await("status", 0, `Ready +yes`)
	await("jobs --check", 1, `^NOT OK: no such job.*\n$`)

	must(os.RemoveAll(path("data")))
	await("status --check", 1, `files of server n1 were deleted or replaced.*\n.*lockctl snapshot save`)
	await("snapshot save "+path("backup"), 0, `Saved`)

	must(os.Remove(socket))
	said := await("jobs --check", 69, `lock rules may hide some jobs`) + await("locks", 0, `lock rules may hide some locks`)
	if strings.Contains(said, "secret") {
		t.Errorf("the output names a hidden prefix: %s", said)
	}
	await("jobs --check open/", 1, `^NOT OK: no such job.*\n$`)
	await("expect secret/a", 69, `admin socket`)
}

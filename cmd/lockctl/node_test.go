package main

import (
	"bufio"
	"errors"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// The other tests use fake nodes. This one checks that lockctl understands a real lockerd.
func TestLockctlReadsARealNode(t *testing.T) {
	bin := testenv.Program(t, "lockerd")
	admin := filepath.Join(t.TempDir(), "admin")
	cmd := exec.CommandContext(t.Context(), bin, "--port", "0", "--peer", "127.0.0.1:0", "--gossip", "off", "--http", "127.0.0.1:0",
		"--data-dir", t.TempDir(), "--name", "n1", "--admin", admin)
	log, err := cmd.StderrPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		cmd.Process.Kill()
		cmd.Wait()
	}()
	addrs := regexp.MustCompile(`serving: .*clients=(\S+) http=(\S+)`)
	var found []string
	sc := bufio.NewScanner(log)
	for found == nil && sc.Scan() {
		found = addrs.FindStringSubmatch(sc.Text())
	}
	if found == nil {
		t.Fatal("lockerd did not start")
	}
	go io.Copy(io.Discard, log)
	clients, web := found[1], found[2]

	// request sends a LOCK.
	request := func(user, lock string) *bufio.Reader {
		c, err := net.Dial("tcp", clients)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		c.SetDeadline(time.Now().Add(20 * time.Second))
		io.WriteString(c, "user "+user+"\nlock "+lock+"\nblock 1\ntimeout 0\nhostname "+locker.FQDN()+"\nLOCK\n")
		return bufio.NewReader(c)
	}
	// until reads answers up to the first line that contains the given text.
	until := func(r *bufio.Reader, text string) {
		t.Helper()
		for {
			line, err := r.ReadString('\n')
			if err != nil {
				t.Fatalf("wait for a line with %q: %v", text, err)
			}
			if strings.Contains(line, text) {
				return
			}
		}
	}
	until(request("alice", "a"), "locked 1")
	bob := request("bob", "a")
	until(bob, "print_waiting alice")

	// ask runs lockctl, and checks its exit code and output.
	ask := func(args string, code int, want ...string) {
		t.Helper()
		got, out, errs := lockctl(t, web, args)
		if got != code {
			t.Errorf("%s: exit code %d, want %d: %s", args, got, code, errs)
		}
		for _, w := range want {
			if !regexp.MustCompile(w).MatchString(out + errs) {
				t.Errorf("%s: the output does not match %q:\n%s%s", args, w, out, errs)
			}
		}
	}
	ask("status --digest", 0, `n1 \(leader\)`, `Ready +yes`, `1 locks, 1 holds, 1 waiting`, `Digest +[0-9a-f]{16} at \d+`)
	ask("status --json", 0, `"role": "leader"`)
	ask("members", 0, `n1 +leader`)
	ask("doctor orders --admin "+admin, 0, `lockerd +orders +ok +n1 \(leader\) at `, `admin +orders +limited +n1 .* start it with --executors`)
	ask("locks", 0, `a +alice +1 +exclusive .* 1\n`, `\n  waits +bob +- +exclusive .* #1\n`)
	ask("locks --host typo", 0, `Nothing is held`, `typo; lockctl hosts`)
	ask("locks A", 0, `Nothing is held`, `A is not in use; did you mean a\?`)
	// A new cluster refuses pauses until it uses schema.FormatPauses. The first drain waits up to 3 s
	// for that format. On a busy machine this may be too short, so the result is ignored.
	lockctl(t, web, "drain --host n2")
	ask("drain n2 --wait", 1, `n2 is neither a live node nor the host of one .*; did you mean n1\?`)
	ask("drain --host n2", 0, `Paused: host n2\. Still held: 0`)
	ask("resume --node N2", 0, `Resumed: host n2`)
	ask("drain n1", 0, `Still held: 1\. Waiting: 1`)
	ask("resume --node n1", 0)
	ask("drain --host N1", 0, `Paused: host n1\.`) // as earlier releases stored the drain of this node
	ask("resume --node n1", 0, `Resumed: host n1\.`)
	ask("resume a", 1, `no grants are held back for the lock "a"`)
	ask("pause * --reason upkeep", 0, `Paused: locks \*\. Still held: 1\. Waiting: 1`)
	ask("pauses", 0, `locks \* +\S+@\S+ +\S+ +1 +1 +upkeep`)
	ask("locks other", 0, `Nothing is held`, `locks \* .* upkeep`)
	ask("locks a*", 0, `a +alice`)
	ask("locks b*", 0, `Nothing is held`)
	ask("pause a*b", 64, `only stand at the end`)
	ask("resume *", 0)
	ask("pauses", 0, `No grants are held back`)
	ask("doctor n11", 64, `did you mean n1\?`)
	ask("break a --fence 99", 1, `fence 99`)
	ask("break --fence 99", 1, `no hold that you may list has the fence 99`)
	ask("transfer", 1, `refused: no other server can lead`)
	ask("transfer n9", 1, `refused: no server is called n9`)
	ask("remove n1", 1, `refused: n1 is the last server with a vote: let another one join first`)
	ask("remove n1 --force", 1, `the last server with a vote`)
	ask("remove n9", 1, `refused: no server is called n9`)
	ask("transfer n1", 0, `Leader: n1\n`)

	out := new(lines)
	go run(t.Context(), []string{"--addr", web, "watch", "--lock", "a"}, out, io.Discard)
	// lockctl watch does not say when it has connected. So break the lock again and again until
	// the watch shows it.
	ask("break a --by tester", 1, `stays held.*alice.*--now`)
	ask("break a --now --by tester", 0, `Broken: a, held by alice`)
	until(bob, "locked 1")
	deadline := time.Now().Add(20 * time.Second)
	for !strings.Contains(out.String(), "broken by tester") {
		if time.Now().After(deadline) {
			t.Fatalf("lockctl watch printed %q after 20 s, want a broken lock", out)
		}
		until(request("carol", "a"), "\n")
		lockctl(t, web, "break a --now --by tester")
	}
	ask("break nobody-has-this", 1, `is not held`)

	// dflock names a lock after the file's real path, and people type the path that their script has.
	dir, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	err = errors.Join(os.Symlink(".", dir+"/link"), os.WriteFile(dir+"/here", nil, 0o600), os.Symlink("here", dir+"/alias"))
	if err != nil {
		t.Fatal(err)
	}
	until(request("dora", dir+"/here"), "locked 1")
	until(request("dora", dir+"/elsewhere"), "locked 1")
	for typed, file := range map[string]string{"/link/here": "/here", "/alias": "/here", "/link/elsewhere": "/elsewhere"} {
		hint := "is locked under the name " + regexp.QuoteMeta(dir+file) + ": give that name"
		ask("why "+dir+typed, 0, hint)
		ask("locks "+dir+typed, 0, hint)
		ask("break "+dir+typed, 1, hint)
	}
	ask("why "+dir+"/link/free", 0, `is not held\nnobody waits\n$`)
}

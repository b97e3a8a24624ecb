package browsertest

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

const (
	// deskVariable has the directory of the programs, when the test runs in the desk's namespaces.
	deskVariable = "BROWSERTEST_DESK"

	deskUser, otherUser = 41001, 41002
)

// siteScript starts the cluster of lockctl init on a second host, which is a network namespace.
const siteScript = `
mount -t tmpfs run /run
ip link set lo up
ip netns add server
ip link add eth0 type veth peer name eth0 netns server
ip addr add 192.0.2.2/24 dev eth0
ip link set eth0 up
ip -n server addr add 192.0.2.1/24 dev eth0
ip -n server link set eth0 up
ip -n server link set lo up
lockctl init --dir site 192.0.2.1
mkdir -p home/.config
cp -r site/client home/.config/lockerd
printf '#!/bin/sh\necho "$1" >"$HOME/opened"\n' >browser
chmod 755 browser
ip netns exec server sh -c 'mount -t tmpfs run /run && exec "$@"' sh \
	lockerd --config site/server/lockerd.toml --key-file site/server/server.key --data-dir data --admin off >log 2>&1 &
`

// The desk has no node. lockctl and Chromium run there as an ordinary user, who has only the client's key.
func TestUserAtADeskOpensPoolsAndJobs(t *testing.T) {
	dir := os.Getenv(deskVariable)
	if dir == "" {
		runAtDesk(t)
		return
	}
	b := &tab{t: t}
	as := func(uid uint32, cmd *exec.Cmd) *exec.Cmd {
		cmd.Dir = dir
		cmd.Env = []string{"PATH=" + dir + ":/usr/sbin:/usr/bin:/sbin:/bin", "HOME=" + dir + "/home", "USER=alice", "BROWSER=browser"}
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: uid}}
		return cmd
	}
	shell := func(uid uint32, script string) string {
		t.Helper()
		out, err := as(uid, exec.Command("sh", "-ec", script)).CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v: %s", script, err, out)
		}
		return strings.TrimSpace(string(out))
	}
	openConsole := func(options string) (pid string) {
		pid = shell(deskUser, "cd; : >opened; lockctl console "+options+" >printed 2>errors & echo $!")
		b.until("lockctl starts the browser", func() bool { return shell(deskUser, "cat ~/opened") != "" })
		b.url = shell(deskUser, "cd; cmp printed opened; cat printed")
		b.open("")
		return pid
	}
	shell(0, siteScript+fmt.Sprintf("chown -R %d home", deskUser))
	b.ctx = startChromium(t, chromedp.UserDataDir(dir+"/home/chromium"), chromedp.ModifyCmdFunc(func(cmd *exec.Cmd) { as(deskUser, cmd) }))
	b.until("the server stores a pool", func() bool {
		return as(0, exec.Command("sh", "-c", "HOME=/ lockctl --addr 192.0.2.1 --key-file site/server/server.key slots gpu 4")).Run() == nil
	})

	pid := openConsole("")
	b.do(chromedp.Navigate(eval[string](b, `document.querySelector("nav a[href$=pools]").href`)))
	b.await("4 of 4 free")
	shell(deskUser, "lockctl reserve gpu --take 1 --for 7h30m --reason flashing")
	for _, text := range []string{"3 of 4 free", "flashing", "in 7 h ", "of the time in use", "Break"} {
		b.await(text)
	}
	if b.shows("Sign in") {
		t.Error("the page offers to sign in, although lockctl passes on no token")
	}
	shell(deskUser, `cd
		for status in 0 0 3; do lockersh --lock nightly --log log "echo '<b>disk</b> is full'; exit $status" || true; done
		USER=bob lockersh --lock report --log log -- echo for bob only`)
	b.open("")
	b.await("Jobs that need attention")
	b.do(chromedp.Navigate(eval[string](b, `document.querySelector("nav a[href$=jobs]").href`)))
	b.await("1 of the last 3 runs failed")
	b.do(chromedp.Navigate(eval[string](b, `document.querySelector(".strip .failed").href`)))
	b.await("<b>disk</b> is full")
	b.open("console/job?name=report")
	b.await("Only the job's user")
	if b.shows("for bob only") {
		t.Error("the page shows the output of another user")
	}
	got := shell(otherUser, "curl -sS "+b.url)
	if !strings.Contains(got, "belongs to another user") {
		t.Errorf("another user who knows the address got %s", got)
	}
	shell(deskUser, "kill "+pid)
	b.await("lockctl console has ended")

	token := shell(0, "lockctl token --key-file site/server/server.key --role admin --name ann --for 1h 2>/dev/null")
	shell(deskUser, "umask 077; echo "+token+" >~/token")
	openConsole("--token-file token")
	b.await("flashing")
	eval[bool](b, "window.confirm = () => true, true")
	b.click("#holds .action")
	b.awaitGone("flashing")
}

// build is like testenv.Build, but works in the main module: this one lacks the programs' dependencies.
func build(t testing.TB, dir string, programs ...string) {
	const script = `chmod 755 "$0"; cd ../../../..; for name; do go run -exec cp ./cmd/$name "$0/$name"; done`
	out, err := exec.Command("sh", append([]string{"-ec", script, dir}, programs...)...).CombinedOutput()
	if err != nil {
		t.Fatalf("cannot build the programs: %v: %s", err, out)
	}
}

// runAtDesk runs the test again in new namespaces. When it ends, the kernel ends all their processes.
func runAtDesk(t *testing.T) {
	testenv.NeedRoot(t, "only root can make a second host, and act as other users")
	testenv.NeedProgram(t, "curl")
	dir, err := os.MkdirTemp("", "desk-") // other users cannot enter t.TempDir
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(dir)
	build(t, dir, "lockerd", "lockctl", "lockersh")
	cmd := exec.Command("unshare", "--net", "--pid", "--mount-proc", "--kill-child", os.Args[0], "-test.v", "-test.timeout=8m", "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), deskVariable+"="+dir)
	out, err := cmd.CombinedOutput()
	if err != nil {
		log, _ := os.ReadFile(dir + "/log")
		said, _ := os.ReadFile(dir + "/home/errors")
		t.Fatalf("%v: %s\nlockctl console: %s\nlockerd: %s", err, out, said, log)
	}
	if strings.Contains(string(out), "--- SKIP") {
		t.Skipf("%s", out)
	}
}

package browsertest

// This file tests a real cluster behind the nginx block of the guide, with HTTPS.

import (
	"context"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net/http/httptest"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// farmScript starts three servers with the settings of lockctl init, a worker w1 with a boot id of its own, and nginx.
// The hosts have no files of time zones. The agent of w1 is killed when the file "cut" appears, and its jobs run on.
const farmScript = `
mount -t tmpfs run /run
if [ -d /usr/share/zoneinfo ]; then mount -t tmpfs zones /usr/share/zoneinfo; fi
ip link set lo up
ip netns add w1
ip link add eth0 type veth peer name eth0 netns w1
for i in 1 2 3; do ip addr add 192.0.2.$i/24 dev eth0; done
ip link set eth0 up
ip -n w1 addr add 192.0.2.9/24 dev eth0
ip -n w1 link set eth0 up
ip -n w1 link set lo up
mkdir volume
truncate -s 16M image
mkfs.ext4 -q image
mount -o loop image volume
lockctl init --dir site --executors fs 192.0.2.1 192.0.2.2 192.0.2.3
server() {
	i=$1; shift
	"$@" lockerd --config site/server/lockerd.toml --key-file site/server/server.key --data-dir data$i --name n$i --hooks "$PWD/hooks" \
		--advertise 192.0.2.$i --host 127.0.0.$i --peer 192.0.2.$i:1753 --gossip 192.0.2.$i:1754 --http 127.0.0.$i:1755 >>log 2>&1 &
	echo $! >pid$i
}
mkdir hooks /run/lockerd
server 1
for i in 2 3; do server $i unshare --mount sh -c 'mount -t tmpfs run /run && mkdir /run/lockerd && exec "$@"' sh; done
cat /proc/sys/kernel/random/uuid >boot
ip netns exec w1 unshare --uts --pid --mount-proc --kill-child sh -ec '
	hostname w1; mount -t tmpfs run /run; mkdir /run/lockerd; mount --bind boot /proc/sys/kernel/random/boot_id
	lockerd --config site/agent/lockerd.toml --key-file site/agent/agent.key --data-dir data9 --advertise 192.0.2.9 --executors "" &
	agent=$!
	until lockctl locks >/dev/null 2>&1; do sleep 0.2; done
	lockersh --lock stays --failover 5m -- sh -c ": >works; exec sleep 600" &
	lockersh --all --lock data --lock tape --failover off -- sh -c "while :; do : >beats; sleep 1; done" &
	until [ -e cut ]; do sleep 0.2; done
	kill -KILL $agent
	wait' >>log 2>&1 &
nginx -p . -c nginx.conf -e stderr >>log 2>&1
`

// farm is a tab in front of that cluster.
type farm struct {
	*tab
	dir string
}

func (f farm) try(script string) (string, error) {
	cmd := exec.Command("timeout", "--foreground", fmt.Sprint(patience.Seconds()), "sh", "-ec", script)
	cmd.Dir, cmd.Env = f.dir, []string{"PATH=" + f.dir + ":" + os.Getenv("PATH"), "HOME=" + f.dir, "USER=root"}
	out, err := cmd.CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

func (f farm) shell(script string) string {
	f.t.Helper()
	out, err := f.try(script)
	if err != nil {
		f.t.Fatalf("%s: %v: %s", script, err, out)
	}
	return out
}

func (f farm) eventually(script string) {
	f.t.Helper()
	f.until(script, func() bool { _, err := f.try(script); return err == nil })
}

const makeToken = "lockctl token --key-file site/server/server.key --name ann 2>/dev/null"

// as signs in with a role, and opens a page.
func (f farm) as(role, path string) {
	f.t.Helper()
	f.open("")
	if f.shows("Sign out") {
		f.click("#session")
	}
	f.signIn(f.shell(makeToken + " --for 1h --role " + role))
	f.await("(" + role + ")")
	f.open(path)
	f.await("(" + role + ")")
}

// startDeafJob starts a job that ignores TERM.
func (f farm) startDeafJob(lock string, grace int) {
	f.shell(fmt.Sprintf(`lockersh --lock %s --grace %d -- sh -c 'trap "" TERM; : >%[1]s.runs; exec sleep 600' >>log 2>&1 &`, lock, grace))
	f.eventually("test -e " + lock + ".runs")
}

func writeNginxFiles(t *testing.T, dir string) {
	guide, err := os.ReadFile("../../../../docs/guides/console.md")
	s := httptest.NewUnstartedServer(nil) // only for its certificate
	s.StartTLS()
	s.Close()
	cert := s.TLS.Certificates[0]
	key, badKey := x509.MarshalPKCS8PrivateKey(cert.PrivateKey)
	pair := slices.Concat(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Certificate[0]}), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}))
	conf := fmt.Appendf(nil, `user root; pid pid; events {}
		http { access_log off; client_body_temp_path a; proxy_temp_path b; fastcgi_temp_path c; uwsgi_temp_path d; scgi_temp_path e;
		server { listen 127.0.0.1:443 ssl; listen 127.0.0.1:8443 ssl; ssl_certificate tls.pem; ssl_certificate_key tls.pem; %s } }`,
		regexp.MustCompile(`location /[^}]*}`).Find(guide))
	err = errors.Join(err, badKey, os.WriteFile(dir+"/tls.pem", pair, 0o600), os.WriteFile(dir+"/nginx.conf", conf, 0o600))
	if err != nil {
		t.Fatal(err)
	}
}

func TestOnCallBehindTheGuidesNginx(t *testing.T) {
	dir := os.Getenv(deskVariable)
	if dir == "" {
		testenv.NeedProgram(t, "nginx")
		testenv.NeedProgram(t, "mkfs.ext4")
		runAtDesk(t)
		return
	}
	f := farm{&tab{t: t, url: "https://127.0.0.1/lockerd/"}, dir}
	f.shell("ip link set lo up")
	writeNginxFiles(t, dir)
	f.shell(farmScript)
	defer f.try("fsfreeze --unfreeze volume") // fails if the test has thawed it
	f.ctx = startChromium(t, chromedp.IgnoreCertErrors)
	f.eventually("test -e works && test -e beats")
	f.shell("ip -n w1 addr flush dev eth0; : >cut")
	for _, c := range []struct {
		name string
		run  func(farm)
	}{
		{"ReaderClicksAround", readerClicksAround},
		{"ExpiredTokenOpensNoConsole", expiredTokenOpensNoConsole},
		{"OperatorBreaksSixSlowJobs", operatorBreaksSixSlowJobs},
		{"OperatorStopsGrantsAndDismisses", operatorStopsGrantsAndDismisses},
		{"AdministratorThaws", administratorThaws},
		{"OperatorForgetsADeadHost", operatorForgetsADeadHost},
		{"DismissSparesTheFailureThatItsRowLacks", dismissSparesTheFailureThatItsRowLacks},
		{"TimesAreInTheBrowsersZone", timesAreInTheBrowsersZone},
		{"RequestWithoutAHostHeaderArrives", requestWithoutAHostHeaderArrives},
		{"LeaderChangesDuringABreak", leaderChangesDuringABreak},
		{"ClusterWithoutAQuorumTurnsRed", clusterWithoutAQuorumTurnsRed},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := farm{&tab{t: t, ctx: f.ctx, url: f.url}, dir}
			defer func() {
				if t.Failed() {
					t.Log(f.texts("body"))
				}
			}()
			c.run(f)
		})
	}
}

func readerClicksAround(f farm) {
	f.open("")
	if !f.shows("Sign in with a token") || f.shows("HTTPS") || eval[string](f.tab, "document.activeElement.id") != "token" {
		f.t.Error("the first page does not simply ask for a token")
	}
	f.as("reader", "console/search?q=stays")
	if got := eval[string](f.tab, `document.title + "|" + document.querySelector("[name=q]").value`); !strings.HasSuffix(got, "Search for stays - n1 - lockerd|stays") {
		f.t.Errorf("the title and the search text are %q", got)
	}
	links := eval[[]string](f.tab, `[...document.querySelectorAll("nav a")].map((a) => a.href)`)
	if len(links) < 6 {
		f.t.Fatalf("the tabs are %q", links)
	}
	ctx, closeTab := chromedp.NewContext(f.ctx)
	defer closeTab()
	if err := chromedp.Do(ctx); err != nil {
		f.t.Fatal(err)
	}
	second := &tab{t: f.t, ctx: ctx}
	for _, link := range links {
		second.open(link)
		if second.shows("Sign in") || second.shows("not signed in") {
			f.t.Errorf("%s begins signed out in a new tab", link)
		}
		second.await("(reader)")
		if buttons := second.texts(".action"); len(buttons) > 0 {
			f.t.Errorf("%s offers a reader %q", link, buttons)
		}
	}
	second.open("https://127.0.0.1:8443/lockerd/")
	if eval[bool](second, `localStorage.length > 0 || document.cookie !== ""`) || !second.shows("Sign in with a token") {
		f.t.Error("another port of the host is signed in")
	}
	if got := f.shell("grep 'refused: what=\"GET' log || true"); got != "" {
		f.t.Errorf("the audit log has refusals:\n%s", got)
	}
	second.open(f.url)
	second.await("(reader)")
	second.click("#session")
	f.awaitGone("(reader)")
	f.await("Sign in with a token")
}

func expiredTokenOpensNoConsole(f farm) {
	f.shell("umask 077; " + makeToken + " --for 1s --role reader >short.token")
	ctx, cancel := context.WithTimeout(f.t.Context(), 5*time.Second)
	defer cancel()
	f.until("lockctl console refuses the token", func() bool {
		out, _ := f.try("timeout 1 lockctl --addr 127.0.0.1 --token-file short.token console --no-browser")
		if ctx.Err() != nil && strings.Contains(out, "http://") {
			f.t.Fatalf("it starts with an expired token: %s", out)
		}
		return strings.Contains(out, "expired") && !strings.Contains(out, "http://")
	})
}

func operatorBreaksSixSlowJobs(f farm) {
	for i := range 6 {
		f.startDeafJob(fmt.Sprint("slow", i), 50)
	}
	f.startDeafJob("quick", 1)
	f.as("operator", "console/search")
	for i := range 6 {
		f.press(fmt.Sprint("Break slow", i))
	}
	f.press("Break quick")
	f.awaitResult("Break quick: The hold is over, and its job has ended")
	for i := range 6 {
		f.awaitResult(fmt.Sprint("slow", i, " is still held: its job should be gone within "))
	}
	if f.shows("does not answer.") || f.shows("within 4m") || f.shows("within 4 min") {
		f.t.Error("the page has lost the node, or counts the failover time as the job's")
	}
	f.await("broken by ann@127.0.0.1")
	f.press("Break now slow0")
	f.awaitResult("slow0 is free")
}

func operatorStopsGrantsAndDismisses(f farm) {
	f.shell("USER=bob lockersh --lock report -- false || true")
	f.as("operator", "console/job?name=report")
	f.press("Dismiss report")
	f.awaitResult("You have dismissed")
	f.shell("lockctl jobs --check report")
	for path, button := range map[string]string{"console/lock?name=report": "Pause lock report", "console/host?name=w1": "Drain host w1"} {
		f.open(path)
		f.press(button)
		f.awaitResult(button + ": There are no new grants")
		f.shell("lockctl pauses | grep 'new disk' | grep -F ann@127.0.0.1")
		f.press("Resume")
		f.eventually("! lockctl pauses | grep 'new disk'")
	}
}

func dismissSparesTheFailureThatItsRowLacks(f farm) {
	f.shell(fmt.Sprintf(`lockersh --lock books --job nightly2 -- false || true
		USER=bob setpriv --reuid %d --regid %[1]d --clear-groups lockersh --lock books --job payroll -- false || true`, otherUser))
	isOpen := func(job string) bool { return strings.Contains(f.shell("lockctl jobs --check books || true"), job) }
	if !isOpen("nightly2") || !isOpen("payroll") {
		f.t.Fatal("the failures are not open")
	}
	f.as("operator", "console/search?q=nightly2")
	f.press("Dismiss books")
	f.awaitResult("dismissed")
	if isOpen("nightly2") || !isOpen("payroll") {
		f.t.Errorf("only payroll should be open, but lockctl says: %s", f.shell("lockctl jobs --check books || true"))
	}
}

func timesAreInTheBrowsersZone(f farm) {
	setZone := func(name string) {
		if _, err := chromedp.Call(f.ctx, emulation.SetTimezoneOverride, emulation.SetTimezoneOverrideParams{TimezoneID: name}); err != nil {
			f.t.Fatal(err)
		}
	}
	setZone("Asia/Calcutta")
	defer setZone("")
	f.as("reader", "console/lock?name=any")
	if !f.shows("Times are in IST") {
		f.t.Error("the times are not in the zone of the browser")
	}
}

// A request of HTTP/3 has no Host header. This one lacks it too, and works with every build of nginx.
func requestWithoutAHostHeaderArrives(f farm) {
	f.shell("curl -fsSk --http1.0 --no-alpn -H Host: --request-target " + f.url + "healthz " + f.url)
}

func administratorThaws(f farm) {
	f.shell(`lockctl fsfreeze --node n1 --timeout 300 "$PWD/volume"; (touch volume/written && : >thawed) >/dev/null 2>&1 &`)
	f.as("operator", "")
	f.await("fsfreeze")
	if f.shows("Thaw") {
		f.t.Error("an operator is offered Thaw")
	}
	f.as("admin", "")
	f.shell("test ! -e thawed")
	f.press("Thaw")
	f.awaitResult("has ended: n1 is thawed")
	f.eventually("test -e thawed")
}

func operatorForgetsADeadHost(f farm) {
	f.as("operator", "console/host?name=w1")
	f.press("Break data")
	f.awaitResult("still held")
	f.press("Forget w1")
	f.awaitResult("data is free")
	f.shell("rm beats")
	f.eventually("test -e beats")
	if green := f.texts("#results .done"); slices.ContainsFunc(green, func(line string) bool { return strings.Contains(line, "data is free") }) {
		f.t.Fatalf("the job still runs, but these results are green: %q", green)
	}
	f.awaitResult("nothing shows that its job has ended, so it may still run. data is free. tape is free.")
	if got := eval[string](f.tab, "asked"); !strings.Contains(got, "data, stays and tape") {
		f.t.Errorf("the dialog of Forget says %q", got)
	}
	f.awaitResult("w1 still holds stays for up to ")
	f.press("Break now stays")
	f.awaitResult("The holds of w1 have ended")
}

func leaderChangesDuringABreak(f farm) {
	f.eventually("lockctl transfer n2")
	f.startDeafJob("deaf", 1)
	f.as("operator", "console/lock?name=deaf")
	f.shell("kill -STOP $(cat pid2)")
	f.press("Break deaf")
	f.awaitResult("Break deaf: ")
	f.shell("kill -KILL $(cat pid2)")
	f.awaitResult("Break deaf: The hold is over, and its job has ended")
}

func clusterWithoutAQuorumTurnsRed(f farm) {
	f.as("reader", "")
	f.shell("kill -KILL $(cat pid3); kill -KILL $(cat pid2) || true") // an earlier subtest kills n2
	for _, when := range []string{"in the open page", "in a new page"} {
		f.await("Your token counts again")
		f.until("the page no longer shows the cluster", func() bool { return len(f.texts("footer")) == 0 })
		if red := f.texts("#verdict.red"); len(red) != 1 || !strings.Contains(red[0], "The cluster is down") {
			f.t.Fatalf("the red line %s is %q", when, red)
		}
		f.open("console/jobs")
	}
}

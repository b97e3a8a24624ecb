package systest

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/conn/keys/keystest"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/host/account"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
	"github.com/lockerd/lockerd/transport"
)

// refused runs a script whose request a node must refuse, count and log. Both the script's output
// and the node's log must match the pattern.
func (d *desk) refused(n *farm.Node, code int, reason, pattern, script string) {
	d.t.Helper()
	before, want := refusals(d.t, n, reason), 1
	if strings.Contains(script, "lockersh") {
		want++ // the report of the failed call is refused too
	}
	d.expect(code, pattern, script)
	line := regexp.MustCompile(`refused: what=\S.* who=\S.* from=\S+ reason=` + reason + ` why=.*` + pattern)
	if got := refusals(d.t, n, reason); got != before+want || !line.MatchString(n.Log()) {
		d.t.Errorf("%s: counted %d refusals, want %d and a line in the log:\n%s", script, got-before, want, lastLines(n.Log(), 3))
	}
}

// keep takes a lock until the test ends.
func (d *desk) keep(n *farm.Node, user, lock string) *locker.Locker {
	d.t.Helper()
	l := must1(locker.Acquire(d.t.Context(), locker.Options{Hosts: []string{n.Client()}, KeyFile: d.path("server.key"), User: user, Locks: []string{lock}}))(d.t)
	d.t.Cleanup(func() { _ = l.Close() }) // the test may have broken the lock
	return l
}

func TestOnlyAdministratorsAdminister(t *testing.T) {
	t.Parallel()
	d := newDesk(t)
	f := d.start(farm.Options{Servers: 2, Agents: 1, Args: []string{"--plaintext", "off"}})
	d.expect(0, "", `for role in admin operator reader; do lockctl token --key-file server.key --role $role --name $role-ann --for 90d >$role.token; done`)
	d.expect(0, "^600\n600\n600\n$", "lockctl token --key-file server.key --role admin --json >json; stat -c %a server.key admin.token json")
	expired := must1(must1(keys.ReadFile(d.path("server.key")))(t)[0].Sign(keys.Admin, "ann", time.Now().Add(-time.Second)))(t)
	d.keep(f.Nodes[0], "bob", "x")
	for _, n := range f.Nodes[1:] { // a server and the agent
		d.use(n)
		for _, role := range []string{"--token-file reader.token", "--token-file operator.token", "--key-file agent.key", "--key-file client.key"} {
			for _, command := range []string{"remove n1", "transfer", "freeze --node n1 --tree 4194303", "thaw --all", "token revoke admin.token"} {
				d.refused(n, 1, "permission", "only administrators", "lockctl "+role+" "+command)
			}
			d.expect(0, "bob", "lockctl "+role+" locks")
		}
		d.expect(0, "(?s)command is lockctl\n.*command is sh -c .*secret", `IPCLOCKER_KEY_FILE=client.key lockersh --lock args -- sh -c 'for role in reader admin; do lockctl --token-file $role.token why args; done; true' secret`)
		d.refused(n, 1, "permission", "a reader cannot break", "lockctl --token-file reader.token break x")
		d.refused(n, 1, "token", "has expired", "LOCKERD_TOKEN="+expired.Text()+" lockctl transfer")
		d.refused(n, 69, "plaintext", "needs a key", "lockersh --lock y true")
		if got, err := ask(n.Client(), "user u\nlocks x\nBREAK_LOCK", grantTime); err != nil || !strings.Contains(got, "error refused") {
			t.Errorf("a client of IPC::Locker: got %q, %v; want an error", got, err)
		}
		for path, body := range map[string]string{"break": `{"locks":["x"],"by":"eve"}`, "transfer": `{}`, "remove": `{"node":"n1"}`} {
			resp := must1(http.Post("http://"+n.HTTP()+"/v1/"+path, "application/json", strings.NewReader(body)))(t)
			if resp.Body.Close(); resp.StatusCode != http.StatusForbidden {
				t.Errorf("%s without credentials: got %s, want 403", path, resp.Status)
			}
		}
		// Without a token or a key, lockctl finds the node's admin socket.
		for _, role := range []string{"--token-file admin.token", "--key-file server.key", ""} {
			ready(t, f)
			d.expect(0, "^Leader: n", "lockctl "+role+" transfer")
		}
		if !regexp.MustCompile(`transfer: .*who="admin-ann \(role admin, token \w{16}\)" from=127`).MatchString(n.Log()) {
			t.Errorf("the log of %s does not say who has transferred", n.Name)
		}
	}
	d.expect(1, "executors", "lockctl --token-file admin.token freeze --node n1 --tree 4194303") // the order has reached the node
	d.expect(0, "^Broken: x", "lockctl --token-file operator.token break --now x")

	testwait.Within(t, time.Minute, "the revocation", func() error { return d.shell().run("lockctl token revoke admin.token").Wait() })
	for _, n := range f.Nodes[:2] {
		must1(n.Terminate(t.Context()))(t)
		must(t, n.Start())
	}
	ready(t, f)
	for _, n := range f.Nodes {
		d.use(n)
		d.refused(n, 1, "token", "is revoked", "lockctl --token-file admin.token transfer")
	}
}

// Without keys, root can administer the cluster, and other users cannot.
func TestOtherUsersCannotAdministerWithoutKeys(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("running a command as another user needs root")
	}
	t.Parallel()
	d := newDesk(t)
	f := start(t, farm.Options{Servers: 2})
	d.use(f.Nodes[0])
	copied := filepath.Join(must1(os.MkdirTemp("", "systest-"))(t), "lockctl") // where the other user can run it
	defer os.RemoveAll(filepath.Dir(copied))
	d.expect(0, "", fmt.Sprintf("cp %s %s; chmod 755 %s", lockctl, copied, filepath.Dir(copied)))
	for _, command := range []string{"transfer", "remove n2"} {
		sh := d.shell().as(nobody)
		sh.dir = "/"
		sh.run(copied+" "+command).expect(1, "only administrators")
	}
	d.expect(0, "^Leader: n", "lockctl transfer")
}

const teamRules = `
break = "owner"

[[rule]]
prefix = "a/"
take = ["user:ann role:client"]
list = ["user:ann", "role:reader"]
`

func TestLockRulesKeepTeamsApart(t *testing.T) {
	t.Parallel()
	d := newDesk(t)
	must(t, os.WriteFile(d.path("lockerd.toml"), []byte(teamRules), 0o600))
	f := d.start(farm.Options{Servers: 2, Agents: 1, Args: []string{"--config", d.path("lockerd.toml")}})
	d.expect(0, "", "lockctl token --key-file server.key --role reader --name eve >reader.token")
	held := d.keep(f.Nodes[0], "host_7_ann", "a/x")
	d.keep(f.Nodes[0], "host_8_ann", "open")
	const ann, bob = "IPCLOCKER_KEY_FILE=client.key ", "IPCLOCKER_KEY_FILE=client.key USER=bob "
	for _, n := range f.Nodes[1:] {
		d.use(n)
		d.expect(0, "^$", ann+"lockersh --lock a/y true; "+bob+"lockersh --lock b/y true")
		d.refused(n, 69, "permission", "lock rule", bob+"lockersh --lock a/y true")
		d.refused(n, 69, "permission", "lock rule", "lockersh --lock a/y true")
		d.expect(0, "a/x", ann+"lockersh --locklist")
		d.expect(0, "a/x", "lockctl --token-file reader.token locks")
		d.expect(0, "a/x", "lockctl locks") // over the admin socket
		seen := d.expect(0, "open", bob+"lockersh --locklist; "+bob+"lockersh --locklist --json; lockctl --key-file client.key locks")
		for _, request := range []string{"locks a/x\nSTATUS", "locks a/x\nBREAK_LOCK", "locks open\nBREAK_LOCK"} {
			if got, err := ask(n.Client(), "user bob\n"+request, grantTime); err != nil || !strings.Contains(got, "error refused") || strings.Contains(got, "ann") {
				t.Errorf("%q: got %q, %v; want a refusal", request, got, err)
			}
		}
		// A client can claim any owner's name, but that must not let it bypass the rule.
		for _, request := range []string{"locks a/x\nUNLOCK", "fence %d\nUNLOCK", "locks b\nfence %d\nUNLOCK", "fence %d\nRENEW"} {
			request = strings.Replace(request, "%d", fmt.Sprint(held.Fence()), 1)
			if got, err := ask(n.Client(), "proto 2\nuser host_7_ann\n"+request, grantTime); err != nil || !strings.Contains(got, "error refused") {
				t.Errorf("%q: got %q, %v; want a refusal", request, got, err)
			}
		}
		if got, err := ask(n.Client(), "proto 2\nuser bob\nlocks a/x\nWHY", grantTime); err != nil || !strings.Contains(got, "error refused") || strings.Contains(got, "ann") {
			t.Errorf("WHY: got %q, %v; want a refusal", got, err)
		}
		d.expect(1, "lock rule", "lockctl --key-file client.key why a/x")
		if strings.Contains(seen, "a/x") {
			t.Errorf("another team sees the lock:\n%s", seen)
		}
		web := must1(admin.New(admin.Options{Addrs: []string{n.HTTP()}, KeyFile: d.path("client.key")}))(t)
		if l := must1(web.LocksOn(t.Context(), locker.FQDN()))(t); len(l.Holds) != 1 || l.Holds[0].Lock != "open" {
			t.Errorf("the locks of a host over HTTP: got %+v, want only open", l)
		}
		other := must1(locker.New(locker.Options{Hosts: []string{n.Client()}, KeyFile: d.path("client.key"), User: "bob"}))(t)
		asker := must1(client.NewClient(client.Config{Hosts: []string{n.Client()}, KeyFile: d.path("client.key")}))(t)
		defer asker.Close()
		if holds, err := asker.Holders(t.Context(), "a/x"); !errors.Is(err, locker.ErrRefused) {
			t.Errorf("the holders of a hidden lock: got %+v, %v; want a refusal", holds, err)
		}
		if l := must1(other.HostTable(t.Context()))(t); len(l.Holds) != 1 || l.Holds[0].Lock != "open" {
			t.Errorf("the locks of a host: got %+v, want only open", l)
		}
	}
	// The hold has stated its login name, so the text of its owner gives nobody a right.
	if got, err := ask(f.Nodes[2].Client(), "user host_9_ann\nlocks open\nBREAK_LOCK", grantTime); err != nil || !strings.Contains(got, "error refused") {
		t.Errorf("a namesake breaks the lock: got %q, %v; want a refusal", got, err)
	}
	login := account.AsWord(account.Login())
	if got, err := ask(f.Nodes[2].Client(), "proto 2\nuser host_9_ann\nlogin "+login+"\nlocks open\nBREAK_LOCK", grantTime); err != nil || !strings.Contains(got, "print_broke host_8_ann") {
		t.Errorf("the owner breaks its lock: got %q, %v", got, err)
	}
	must(t, held.Unlock(t.Context()))

	hiddenCycle(d, f.Nodes[2])

	// A ticket does not bypass the rules, and they hide stored counts.
	d.expect(0, "", "lockctl slots a/pool 2; "+ann+"lockctl reserve a/r --reason x >ticket")
	d.expect(0, "No count", "lockctl --key-file client.key slots")
	d.expect(1, "lock rule", bob+"lockctl reserve a/s --reason x")
	d.expect(69, "lock rule", bob+"lockersh --ticket @ticket true")
	d.expect(1, "lock rule", bob+"lockctl unreserve --ticket @ticket")
	d.expect(0, "^$", ann+"lockersh --ticket @ticket true && "+ann+"lockctl unreserve --ticket @ticket")

	// Only administrators see the arguments of a command.
	d.expect(0, "(?s)(command is lockersh\n.*){2}command is sh -c .*secret", `lockersh --lock args -- sh -c 'lockersh --lock args --try --verbose true; lockctl --token-file reader.token why args; lockctl why args; true' secret`)

	n := f.Nodes[2]
	both := must1(locker.Acquire(t.Context(), locker.Options{Hosts: []string{n.Client()}, KeyFile: d.path("server.key"), User: "u", Locks: []string{"a/z", "free"}, All: true}))(t)
	if got, err := ask(n.Client(), "user u\nlocks free\nUNLOCK", grantTime); err != nil || !strings.Contains(got, "error refused") {
		t.Errorf("the release of a hold by its open lock: got %q, %v; want a refusal", got, err)
	}
	must(t, both.Unlock(t.Context()))

	d.expect(0, "", "cp lockerd.toml whole; : >lockerd.toml")
	hangUpOn(t, n)
	d.expect(0, "", "cp whole lockerd.toml")
	d.expect(0, "", "sed -i s/role:client/role:clients/ lockerd.toml")
	hangUpOn(t, n)
	d.refused(n, 69, "permission", "lock rule", bob+"lockersh --lock a/y true")
	d.expect(0, "", "sed -i 's/user:ann role:clients/user:bob/' lockerd.toml")
	hangUpOn(t, n)
	d.expect(0, "^$", bob+"lockersh --lock a/y true")

	// A stream of events that was opened with a token ends soon after the token is revoked.
	d.use(f.Nodes[0])
	d.expect(0, "is revoked", `
		lockctl --token-file reader.token watch >events 2>&1 &
		for i in $(seq 600); do grep -q a/y events && break; `+ann+`lockersh --lock a/y true; sleep 0.1; done
		for i in $(seq 600); do lockctl token revoke reader.token && break; sleep 0.1; done
		wait; cat events`)
}

// hiddenCycle lets bob cause a deadlock that includes a lock that only ann may see.
func hiddenCycle(d *desk, n *farm.Node) {
	ctx, cancel := context.WithCancel(d.t.Context())
	var waits sync.WaitGroup
	defer waits.Wait()
	defer cancel()
	inside := func(outer *locker.Locker, lock string) locker.Options {
		return locker.Options{Hosts: []string{n.Client()}, Locks: []string{lock}, Inside: []transport.Outer{{Fence: outer.Fence(), ID: outer.Grant().ID}}}
	}
	closing := inside(d.keep(n, "h_3_bob", "last"), "first")
	for _, o := range []locker.Options{inside(d.keep(n, "h_1_ann", "first"), "a/hidden"), inside(d.keep(n, "h_2_ann", "a/hidden"), "last")} {
		queued := make(chan struct{})
		o.KeyFile, o.Hooks.Waiting = d.path("server.key"), func(string) { close(queued) }
		waits.Go(func() { _, _ = locker.Acquire(ctx, o) }) // it ends with ctx
		<-queued
	}
	closing.User, closing.FailOnDeadlock = "h_3_bob", true
	if _, err := locker.Acquire(ctx, closing); !errors.Is(err, locker.ErrDeadlock) || strings.Contains(err.Error(), "a/hidden") {
		d.t.Errorf("got %v, want a deadlock without the name of the hidden lock", err)
	}
	closing.FailOnDeadlock = false
	waits.Go(func() { _, _ = locker.Acquire(ctx, closing) })
	d.awaitOutput("deadlock: the cycle has locks that the lock rules hide", "lockctl --key-file client.key why first")
	if got, err := ask(n.Client(), "proto 2\nuser bob\nlocks first\nWHY", grantTime); err != nil || strings.Contains(got, "a/hidden") {
		d.t.Errorf("WHY: got %q, %v; want no hidden name", got, err)
	}
}

// TestClusterWithOwnCertificates also replaces the authority while the cluster runs.
func TestClusterWithOwnCertificates(t *testing.T) {
	t.Parallel()
	d, site := newDesk(t), keystest.NewSite(t)
	dir := t.TempDir()
	node := site.Issue(t, dir, "node", "lockerd-server")
	f := start(t, farm.Options{Servers: 2, Agents: 1, Key: d.path("agent.key"), Args: []string{
		"--tls-cert", node.Cert, "--tls-key", node.CertKey, "--tls-ca", node.CA, "--plaintext", "off",
	}})
	d.use(f.Nodes[2])
	as := func(f keys.Files) string {
		return fmt.Sprintf("IPCLOCKER_TLS_CERT=%s IPCLOCKER_TLS_KEY=%s IPCLOCKER_TLS_CA=%s ", f.Cert, f.CertKey, f.CA)
	}
	old := as(site.Issue(t, t.TempDir(), "ann", "lockerd-client"))
	d.expect(0, "^works\n$", old+"lockersh --lock x echo works")
	d.expect(69, "not trusted", "IPCLOCKER_KEY_FILE=client.key lockersh --lock x true")
	d.expect(0, "Leader: n", "lockctl token --key-file server.key --role admin >t; IPCLOCKER_TLS_CA="+node.CA+" lockctl --token-file t transfer")

	site = keystest.NewSite(t)
	site.Issue(t, dir, "node", "lockerd-server")
	for _, n := range f.Nodes {
		hangUpOn(t, n)
	}
	ready(t, f)
	d.expect(69, "unknown authority", old+"lockersh --lock x true")
	d.expect(0, "^works\n$", as(site.Issue(t, t.TempDir(), "ann", "lockerd-client"))+"lockersh --lock x echo works")
}

func TestUnsafeStartIsRefusedOrWarned(t *testing.T) {
	t.Parallel()
	d := newDesk(t)
	d.env = append(environment(address(t), d.path("data")), d.env...)
	for script, want := range map[string]string{
		"lockerd --peer 0.0.0.0:0 --advertise localhost":                          `"lockctl keygen >server.key".*"lockerd --key-file server.key`,
		"lockerd --host 0.0.0.0":                                                  "open to other hosts.*--plaintext any",
		"cp server.key open.key; chmod 644 open.key; lockerd --key-file open.key": "all users.*chmod o-rw",
		"lockerd --key-file agent.key":                                            "needs one for the role server",
		"lockctl --token-file '' transfer":                                        "is empty",
		"lockerd --key-file missing":                                              "missing: no such file",
		"lockerd --key-file ''":                                                   "--key-file is empty",
		"lockerd --plaintext off":                                                 "no way for clients",
		"lockerd --plaintext no":                                                  "any, loopback or off",
		"lockerd --break root":                                                    "any, owner or admin",
		"lockerd --tls-cert c":                                                    "give all three",
		"lockerd --tls-cert c --tls-key k --tls-ca a":                             "give --key-file too",
		"lockctl keygen --agent client.key":                                       "cannot be derived",
		"lockctl token --role admin":                                              "--key-file",
		"lockctl token --role admin --for 0":                                      "such as 90d",
		"lockctl token --role root --key-file server.key":                         "admin, operator or reader",
		"IPCLOCKER_KEY_FILE=missing lockersh --lock x true":                       "missing: no such file",
		`printf '[rule]\nprefix="a"' >c; lockerd --config c`:                      `\[\[rule\]\]`,
		`printf '[[rule]]\ntake="*"' >c; lockerd --config c`:                      "needs a prefix",
		`printf '[[rule]]\nprefix="a"\nport=1' >c; lockerd --config c`:            "options before the first rule",
		`printf '[[rule]]\nprefix="a"\ntake=["ann"]' >c; lockerd --config c`:      "user:NAME",
	} {
		d.expect(64, `^[^\n]*`+want+`[^\n]*\n$`, script)
	}
	d.expect(0, "(?s)client port is open to other hosts.*HTTP port is open to other hosts", `
		lockerd --plaintext any --host 0.0.0.0 --port 0 --http 0.0.0.0:0 --pidstat-port 0 2>log &
		for i in $(seq 600); do grep -q serving log && break; sleep 0.1; done
		kill $!; wait $!; cat log`)
}

package systest

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/conn/keys/keystest"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
	"github.com/lockerd/lockerd/transport"
)

// A bearer has a token file of the user ann.
type bearer struct {
	t     *testing.T
	id    string
	creds *keys.Credentials
}

// newBearer makes a file that is valid, expired, revoked, unlisted or foreign.
func (d *desk) newBearer(n *farm.Node, role, state string) bearer {
	t, signers := d.t, must1(keys.ReadFile(d.path("server.key")))(d.t)
	if state == "foreign" { // it trusts our nodes, so that the refusal is theirs
		signers = []keys.Key{keys.New(), signers[0]}
	}
	f := api.TokenFile{Name: "ann", Role: role, Key: signers[0].ID(), Issued: time.Now().Add(-2 * time.Minute), Expires: time.Now().Add(time.Hour)}
	if state == "expired" {
		f.Expires = time.Now().Add(-time.Minute)
	}
	token, files := keystest.TokenFile(t, role, f.Name, f.Expires, signers...)
	f.ID = token.ID.String()
	if state != "unlisted" && state != "foreign" {
		testwait.Within(t, grantTime, "the latest format", func() error {
			_, err := n.AdminAPI().AddTokenFile(t.Context(), f)
			return err
		})
	}
	if state == "revoked" {
		must(t, n.AdminAPI().RevokeToken(t.Context(), f.ID))
	}
	return bearer{t, f.ID, must1(keys.Load(files, keys.Identity{}))(t)}
}

// open sends a text on a new connection. A node that refuses the handshake makes the first read fail.
func (b bearer) open(addr, text string) net.Conn {
	conn := must1(b.creds.Connect(b.t.Context(), must1(net.Dial("tcp", addr))(b.t), keys.Agent))(b.t)
	b.t.Cleanup(func() { conn.Close() })
	must(b.t, conn.SetDeadline(time.Now().Add(2*time.Minute)))
	_, _ = io.WriteString(conn, text)
	return conn
}

// say returns all that the client port answers to a request.
func (b bearer) say(n *farm.Node, request string) string {
	conn := b.open(n.Client(), "proto 2\n"+request+"\nEOF\n")
	defer conn.Close()
	answer, _ := io.ReadAll(conn)
	return string(answer)
}

// request returns the answer of the HTTP port, or nil. The body is wrong for every route, so that nothing changes.
func (b bearer) request(n *farm.Node, route string) *http.Response {
	text := route + " HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: 7\r\n\r\n" + `{"?":1}`
	answer, _ := http.ReadResponse(bufio.NewReader(b.open(n.HTTP(), text)), nil)
	return answer
}

// allRoutes returns the routes of the API, and some of the console.
func allRoutes(t *testing.T) []string {
	var d openAPI
	must(t, json.Unmarshal(must1(os.ReadFile("../docs/openapi.json"))(t), &d))
	routes := []string{"GET /", "GET /console/hosts", "GET /console/jobs", "GET /console/outcome", "GET /console/changes"}
	for path, methods := range d.Paths {
		for method := range methods {
			routes = append(routes, strings.ToUpper(method)+" "+strings.Replace(path, "{name}", "heap", 1))
		}
	}
	return routes
}

func TestEveryVerbAndRouteWithEveryTokenFile(t *testing.T) {
	t.Parallel()
	d := newDesk(t)
	f := d.start(farm.Options{Servers: 1, Agents: 1, Args: []string{"--limit-agents=false"}})
	server, routes := f.Nodes[0], allRoutes(t)
	// Each file has the name of this holder, but lacks the id of its request.
	held := d.newBearer(server, "client", "valid").say(server, "user h_1_ann\nlocks held\ntimeout 0\nrequest "+strings.Repeat("1", 32)+"\nLOCK")
	fence := regexp.MustCompile(`(?m)^fence \d+\n`).FindString(held)
	for _, role := range []string{"reader", "client", "operator", "admin"} {
		for state, cause := range map[string]string{"valid": "", "expired": "has expired", "revoked": "is revoked", "unlisted": "is not listed", "foreign": ""} {
			b := d.newBearer(server, role, state)
			for _, n := range f.Nodes {
				t.Run(role+"/"+state+"/"+n.Name, func(t *testing.T) {
					b.t = t
					b.tryVerbs(n, role, state, cause, fence)
					b.tryRoutes(n, routes, role, state, cause)
				})
			}
		}
	}
	d.expect(0, "(?s)^"+`.*"fence": `+strings.Fields(fence)[1]+`,`, "lockctl locks --json held")
}

func (b bearer) tryVerbs(n *farm.Node, role, state, cause, fence string) {
	const (
		mute   = "VERSION RESTART EOF proto PING CANCEL FEATURES HERE DEAD_PID" // they tell nothing of locks
		reads  = "STATUS LOCK_LIST HOLDS WHY WATCH"
		ticket = "ticket 999999-22222222222222222222222222222222\n"
	)
	settings := map[string]string{
		"proto": "proto 2", "DEAD_PID": "DEAD_PID nowhere 1", "WATCH": "WATCH nowhere 1",
		"RESERVE": ticket + "RESERVE", "EXTEND": ticket + "timeout 9\nEXTEND", "OUTPUT": "log L2xvZw==\nOUTPUT", "FAIL": "job j\nexit none 73\nFAIL",
	}
	target := "user h_1_ann\nlocks held\n" + fence
	if cause == "" && role != "reader" { // it would succeed in ending the hold
		target = "user h_1_ann\nlocks free\nfence 999999\n"
	}
	if cause != "" && role != "reader" {
		guess := "user h_1_ann\nlocks held\nrequest " + strings.Repeat("3", 32) + "\n"
		for _, request := range []string{"holders 1\nWHY", "on_host localhost\nHOLDS", fence + "WHY", fence + "STATUS", fence + "UNLOCK", fence + "RENEW", "UNLOCK"} {
			got := b.say(n, guess+request)
			if strings.Contains(got, "h_1_ann") || request != "UNLOCK" && !strings.Contains(got, cause) {
				b.t.Errorf("%q with a wrong id: got %q, want a refusal, and nothing about the holder", request, got)
			}
		}
		if got := b.say(n, guess+"fence 999999\nWHY"); strings.Contains(got, "h_1_ann") || !strings.Contains(got, `"holds":0`) {
			b.t.Errorf("WHY for an ended hold: got %q, want an answer without the holder", got)
		}
	}
	for v := transport.VerbLock; v <= transport.VerbFail; v++ {
		verb := v.String()
		request, special := settings[verb]
		if !special {
			request = verb
		}
		if v == transport.VerbAnchor { // the user's own holds may be anchored
			request = "fence 999999\n" + request
		}
		got := b.say(n, target+"hostname nowhere\npid 1\n"+request)
		want := cause
		switch {
		case state == "foreign":
			if got != "" {
				b.t.Errorf("%s: got %q, want no answer", verb, got)
			}
			continue
		case slices.Contains(strings.Fields(mute), verb):
			want = ""
		case state == "valid" && role == "reader" && !slices.Contains(strings.Fields(reads), verb):
			want = "a reader cannot"
		}
		isRefused := regexp.MustCompile(`(?m)^error refused .*` + want + `.*: ask for a`).MatchString(got)
		if got == "" || isRefused != (want != "") || strings.Contains(got, "error bad_request") || isRefused && strings.Contains(got, "h_1_ann") {
			b.t.Errorf("%s: got %q, want the refusal %q", verb, got, want)
		}
	}
}

func (b bearer) tryRoutes(n *farm.Node, routes []string, role, state, cause string) {
	matches := func(pattern, route string) bool { return regexp.MustCompile("^(" + pattern + ")$").MatchString(route) }
	const (
		probes       = `GET /(healthz|readyz|metrics)`
		forOperators = `POST /v1/(pause|resume|reclaim|vacate|forget|slots/elsewhere)`
		forAdmins    = `GET /v1/(snapshot|tokens)|POST /v1/(transfer|remove|unschedule|tokens|tokens/revoke|slots|orders|orders/thaw)`
	)
	for _, route := range routes {
		answer := b.request(n, route)
		if (answer == nil) != (state == "foreign") {
			b.t.Errorf("%s: got %+v", route, answer)
		}
		if answer == nil {
			continue
		}
		want := 0 // any answer but a refusal
		switch {
		case matches(probes, route):
		case cause != "":
			want = http.StatusUnauthorized
		case matches(forAdmins, route) && role != "admin", matches(forOperators, route) && role != "admin" && role != "operator", matches("GET /debug/.*", route):
			want = http.StatusForbidden
		}
		got, text := answer.StatusCode, []byte(nil)
		if got == http.StatusUnauthorized || got == http.StatusForbidden {
			text, _ = io.ReadAll(answer.Body)
		} else {
			got = 0
		}
		if got != want || want != 0 && !strings.Contains(string(text), cause) {
			b.t.Errorf("%s: got %s %.200s, want %d %s", route, answer.Status, text, want, cause)
		}
	}
}

// createFile makes NAME.toml, and returns the words that make a command use only that file.
func (d *desk) createFile(n *farm.Node, name, options string) string {
	d.t.Helper()
	d.eventually("^Token .* "+name+" as ", fmt.Sprintf("lockctl --addr %s --key-file server.key token create %s --servers %s %s >%[2]s.toml", n.HTTP(), name, n.Client(), options))
	return "env -u IPCLOCKER_HOST LOCKERD_CLIENT_CONFIG=$PWD/" + name + ".toml "
}

func TestRevocationEndsWaitersAndStreamsButNoJob(t *testing.T) {
	t.Parallel()
	d := newDesk(t)
	n := d.start(farm.Options{Servers: 1}).Nodes[0]
	bob := d.createFile(n, "bob", "")
	d.expect(0, "^600\n$", "stat -c %a bob.toml")
	const work = ` sh -c 'touch $0.runs; until [ -e end ] || [ ! -e bob.toml ]; do sleep 0.1; done' `
	d.expect(0, "", "("+bob+"lockersh --lock job --log job.log --"+work+"job && touch job.done) >job.out 2>&1 &\n"+
		"("+bob+`sh -ec 'lockersh --lock script --for $$; touch script.runs; until [ -e end ] || [ ! -e bob.toml ]; do sleep 0.1; done; lockersh --lock script --for $$ --release; touch script.done; while [ -e bob.toml ]; do sleep 0.1; done') >script.out 2>&1 &`)
	d.eventually("^job.runs\nscript.runs\n$", "ls *.runs")
	must1(n.Terminate(t.Context()))(t) // the list must survive, and the holders must reconnect
	must(t, n.Start())
	d.eventually("(?m)^job .*\nscript ", "lockctl locks --user bob")

	b := d.newBearer(n, "client", "valid")
	plain := d.expect(0, "", "lockctl token --key-file server.key --role reader 2>/dev/null | tee plain.token")
	withPlain := func(path string) io.Reader {
		req := must1(http.NewRequestWithContext(limited(t, 2*time.Minute), http.MethodGet, "http://"+n.HTTP()+path, nil))(t)
		req.Header.Set("Authorization", "Bearer "+strings.TrimSpace(plain))
		return must1(http.DefaultClient.Do(req))(t).Body
	}
	begun := func(request, first string) io.Reader {
		r := bufio.NewReader(b.open(n.Client(), "proto 2\nuser u\n"+request))
		for !strings.HasPrefix(must1(r.ReadString('\n'))(t), first) {
		}
		return r
	}
	streams := map[string]io.Reader{
		"events": b.request(n, "GET /v1/events").Body, "console": b.request(n, "GET /console/changes").Body,
		"plain events": withPlain("/v1/events"), "plain console": withPlain("/console/changes"),
		"waiter": begun("locks job\nblock 1\nLOCK\nEOF\n", "print_waiting"),
		"WATCH":  begun("WATCH nowhere 1\nPING\n", "pong"),
	}
	d.expect(0, "^(Revoked: token .*\n){4}Running jobs", "lockctl token revoke plain.token; lockctl token revoke bob.toml; lockctl token revoke "+b.id+"; lockctl token revoke --name bob")
	for name, stream := range streams {
		if got, err := io.ReadAll(stream); err != nil || !strings.Contains(name, "console") && !strings.Contains(string(got), "is revoked") {
			t.Errorf("%s: got %q, %v; want an end that names the revocation", name, got, err)
		}
	}
	d.expect(69, "is revoked", bob+"lockersh --lock other true")
	d.expect(0, `bob +client .* revoked\n`, "lockctl token list")

	must1(n.Terminate(t.Context()))(t)
	must(t, n.Start())
	d.eventually("(?m)^job .*\nscript ", "lockctl locks --user bob")
	d.eventually("^job.done\nscript.done\n$", "touch end; ls *.done || cat *.out")
	d.expect(0, "", "lockersh --lock job --try true; lockersh --lock script --try true")
	d.expect(1, "", "grep -F \"$(sed -n '/BEGIN PRIVATE/{n;n;p}' bob.toml)\" *.out job.log")
	if strings.Contains(n.Log(), "PRIVATE") {
		t.Error("the node's log has a private key")
	}
}

func TestScriptLearnsTheFateOfItsHoldAfterARevocation(t *testing.T) {
	t.Parallel()
	d := newDesk(t)
	bob := d.createFile(d.start(farm.Options{Servers: 1}).Nodes[0], "bob", "")
	d.expect(0, "", bob+`sh -c 'trap "touch told; exit" USR1; lockersh --lock script --for $$ --on-lost USR1 && touch runs; while [ -e bob.toml ]; do sleep 0.1; done' >script.out 2>&1 &`)
	d.eventually("^runs\n$", "ls runs || cat script.out")
	d.expect(0, "", "lockctl token revoke --name bob")
	d.eventually("is revoked", bob+"lockersh --lock other true 2>&1 || :")
	d.expect(0, "", "lockctl break script >break.out 2>&1 &")
	d.eventually("^told\n$", "ls told || cat *.out")
}

func TestRevokeDoubtsAnIDThatNoFileHas(t *testing.T) {
	t.Parallel()
	d := newDesk(t)
	d.createFile(d.start(farm.Options{Servers: 1}).Nodes[0], "bob", "")
	d.expect(0, `^All nodes now refuse the id \w+, but no token file has it[^\n]*\n$`,
		`lockctl token --key-file server.key --role admin >plain.token 2>made; lockctl token revoke $(sed 's/^Token //; s/:.*//' made) 2>&1`)
	d.expect(1, "is revoked", "lockctl --token-file plain.token token list")
}

func TestNestedPythonHolderLearnsOfALossAfterARevocation(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("python3"); err != nil {
		t.Skip("python3 is missing")
	}
	d := newDesk(t)
	bob := d.createFile(d.start(farm.Options{Servers: 1}).Nodes[0], "bob", "")
	must(t, os.WriteFile(d.path("lockerd.py"), must1(os.ReadFile("../client/python/lockerd.py"))(t), 0o644))
	must(t, os.WriteFile(d.path("inner.py"), []byte(`import lockerd
lockerd._LENDER_POLL = 0.05
with lockerd.Lock("job", reentrant=True) as lock:
    open("runs", "w")
    if lock.lost.wait(120):
        open("told", "w")
`), 0o644))
	d.expect(0, "", bob+`lockersh --lock job -- sh -c 'echo "$LOCKER_HOLDS" >holds; until [ -e end ] || [ ! -e bob.toml ]; do sleep 0.1; done' >job.out 2>&1 &`)
	d.eventually(`^\d+:`, "cat holds || :")
	d.expect(0, "", bob+`LOCKER_HOLDS="$(cat holds)" python3 -B inner.py >inner.out 2>&1 &`)
	d.eventually("^runs\n$", "ls runs || cat *.out")
	d.expect(0, "", "lockctl token revoke --name bob")
	d.expect(69, "is revoked", bob+"lockersh --lock other true")
	d.expect(0, "", "[ ! -e told ] && touch end")
	d.eventually("^told\n$", "ls told || cat *.out")
}

func TestEachLibraryWorksWithOneTokenFile(t *testing.T) {
	t.Parallel()
	d := newDesk(t)
	n := d.start(farm.Options{Servers: 1}).Nodes[0]
	bob := d.createFile(n, "bob", "")
	for _, source := range []string{javaClient, nodeClient, "../client/python/lockerd.py"} {
		must(t, os.WriteFile(d.path(filepath.Base(source)), must1(os.ReadFile(source))(t), 0o644))
	}
	must(t, os.WriteFile(d.path("One.java"), []byte(`import io.github.lockerd.Lockerd;
class One { public static void main(String[] a) throws Exception { Lockerd.acquire("javac").close(); } }`), 0o644))
	d.expect(0, "", `printf %s "$(sed 's/$/\r/' bob.toml)" >crlf; cat crlf >bob.toml`)
	for tool, script := range map[string]string{
		"sh":      "lockersh --lock sh true",
		"python3": `python3 -B -c 'import lockerd; lockerd.Lock("python3").__enter__().release()'`,
		"node":    `node --input-type=module -e 'import {withLock} from "./lockerd.mjs"; await withLock("node", async () => {})'`,
		"javac":   "sh -c '[ -e One.class ] || javac -d . Lockerd.java One.java; java One'",
	} {
		if _, err := exec.LookPath(tool); err != nil {
			t.Logf("%s is missing", tool)
			continue
		}
		d.expect(0, "", "chmod 600 bob.toml; "+bob+script)
		d.eventually(`"user":"bob"`, "lockctl history --json "+tool)
		d.expect(0, "run chmod 600", "chmod 640 bob.toml; ! "+bob+script)
		d.expect(1, "", `chmod 600 bob.toml; `+bob+`LOCKERD_CLIENT_CONFIG="$(cat bob.toml)" `+script+" 2>&1 | grep BEGIN")
	}
}

func TestGoLibraryWorksWithOneTokenFile(t *testing.T) {
	d := newDesk(t)
	d.createFile(d.start(farm.Options{Servers: 1}).Nodes[0], "bob", "")
	t.Setenv("LOCKERD_CLIENT_CONFIG", d.path("bob.toml"))
	l := must1(client.New(client.Options{Locks: []string{"go"}}))(t)
	defer l.Close()
	must(t, l.Lock(limited(t, grantTime)))
	d.expect(0, "(?m)^go ", "lockctl locks --user bob")
}

func TestStatusAndRestoreNameTheTokenFilesThatTheyAffect(t *testing.T) {
	t.Parallel()
	d := newDesk(t)
	f := d.start(farm.Options{Servers: 2})
	signer := must1(keys.ReadFile(d.path("server.key")))(t)[0]
	due := api.TokenFile{Name: "cy", Role: "client", Key: signer.ID(), Issued: time.Now().Add(-50 * time.Minute), Expires: time.Now().Add(10 * time.Minute)}
	token, files := keystest.TokenFile(t, due.Role, due.Name, due.Expires, signer)
	due.ID = token.ID.String()
	d.createFile(f.Nodes[0], "bob", "")
	must1(f.Nodes[0].AdminAPI().AddTokenFile(t.Context(), due))(t)
	d.expect(1, "", "lockctl status | grep expire")
	bearer{t: t, creds: must1(keys.Load(files, keys.Identity{}))(t)}.say(f.Nodes[0], "LOCK_LIST")
	d.eventually("in use, and expire soon: cy ", "lockctl status") // it asks the other server

	d.expect(0, `(?s)revoked after .* are valid again.*valid in the new cluster:\n  \w+  bob as client\n\n`,
		"lockctl token revoke --name cy; lockctl snapshot save backup; lockctl snapshot restore backup --data-dir restored")
	d.expect(0, "", "lockctl keygen >>server.key")
	hangUpOn(t, f.Nodes[1])
	d.eventually(`will end with the old key: bob \(\w+\)\n`, "lockctl status")
	d.expect(1, "does not have", "lockctl keygen >other.key; cat server.key >>other.key; lockctl --key-file other.key token create eve --servers lock1")
}

func TestTokenListShowsTheFilesThatARotationHasEnded(t *testing.T) {
	t.Parallel()
	d := newDesk(t)
	n := d.start(farm.Options{Servers: 1}).Nodes[0]
	d.createFile(n, "bob", "")
	d.expect(0, "", "lockctl keygen >new.key; cat new.key >>server.key")
	hangUpOn(t, n)
	d.eventually("^Token ", "lockctl --key-file new.key token create cy --servers lock1 >cy.toml")
	d.expect(0, `bob .* valid\n.* cy .* valid\n`, "lockctl token list")
	d.expect(0, "", "cat new.key >server.key")
	hangUpOn(t, n)
	d.eventually(`bob .* key-removed\n.* cy .* valid\n`, "lockctl token list")
	d.expect(0, `"state": "key-removed"`, "lockctl token list --json")
}

func TestBearerOfAFileWithGivenServersReachesTheHTTPPort(t *testing.T) {
	t.Parallel()
	d := newDesk(t)
	n := d.start(farm.Options{Servers: 1}).Nodes[0]
	must(t, os.WriteFile(d.path("desk.toml"), fmt.Appendf(nil, "servers = [%q]\nhttp = [%q]\n", n.Client(), n.HTTP()), 0o600))
	const only = "env -u IPCLOCKER_HOST -u LOCKERD_HTTP LOCKERD_CLIENT_CONFIG=$PWD/"
	d.eventually("^Token ", only+"desk.toml lockctl --key-file server.key token create bob --servers "+n.Client()+" >bob.toml")
	d.expect(0, "", "grep -F '"+n.HTTP()+"' bob.toml; "+only+"bob.toml lockctl locks")
}

func TestTokenWhoseFileCannotBeWrittenIsRevoked(t *testing.T) {
	t.Parallel()
	d := newDesk(t)
	d.createFile(d.start(farm.Options{Servers: 1}).Nodes[0], "bob", "")
	const create = "! lockctl --key-file server.key token create cy --servers lock1 "
	for _, script := range []string{
		create + "1<bob.toml",
		create + "--json 1<bob.toml",
		"mkfifo pipe; exec 3<>pipe 4>pipe 3<&-; " + create + ">&4",
	} {
		d.expect(0, `^lockctl: cannot write the output: .*; the new token \w+ is revoked\n$`, script)
	}
	d.expect(0, `bob .* valid\n(.* cy .* revoked\n){3}\n`, "lockctl token list")
}

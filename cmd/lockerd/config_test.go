package main

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/spf13/pflag"

	"github.com/lockerd/lockerd/cluster"
)

// env returns a function like os.Getenv. The arguments are names and values in turn. HOME is
// set too, since the data directory is in it.
func env(pairs ...string) func(string) string {
	m := map[string]string{"HOME": "/home/u"}
	for i := 0; i < len(pairs); i += 2 {
		m[pairs[i]] = pairs[i+1]
	}
	return func(k string) string { return m[k] }
}

// configFile writes a configuration file and returns its path.
func configFile(t *testing.T, text string) string {
	t.Helper()
	p := filepath.Join(t.TempDir(), "lockerd.toml")
	if err := os.WriteFile(p, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return p
}

// Flags override the environment, which overrides the configuration file.
func TestPrecedenceOfOptions(t *testing.T) {
	file := configFile(t, `
name = "file"
host = "h.file"
http = "off"
join = ["a:1", "b:2"]
bootstrap-expect = 3
insecure = true
executors = ["procs", "fs"]
hooks = "/file"
hook-timeout = 5
protect = ["/srv/a", "/srv/b"]
admin = "/file.sock"
`)
	o, _, err := parse([]string{"--config", file, "--name=flag"}, env("LOCKERD_NAME", "env", "LOCKERD_HOST", "h.env", "LOCKERD_DATA_DIR", "/d",
		"LOCKERD_EXECUTORS", "fs", "LOCKERD_ADMIN", "/env.sock"))
	if err != nil {
		t.Fatal(err)
	}
	if o.name != "flag" || o.host != "h.env" || o.http != off || o.dataDir != "/d" || o.expect != 3 || !o.access.Insecure {
		t.Errorf("got %+v, want the name from the flag, the host and data directory from the environment, and the rest from the file", o)
	}
	if strings.Join(o.executors, " ") != "fs" || o.hooks != "/file" || o.hookTimeout != 5*time.Second || strings.Join(o.protect, " ") != "/srv/a /srv/b" || o.admin != "/env.sock" {
		t.Errorf("got %+v, want executors and admin of the environment, and hooks and protect of the file", o)
	}
	if strings.Join(o.join, " ") != "a:1 b:2" {
		t.Errorf("join is %q, want the list of the file", o.join)
	}
	if o.peer != "127.0.0.1:1753" {
		t.Errorf("peer is %q, want the default", o.peer)
	}
}

func TestClientPortOrPath(t *testing.T) {
	file := configFile(t, `path = "/run/l"`)
	for _, c := range []struct {
		name string
		args []string
		env  []string
		port int
		path string
		bad  string // in the error
	}{
		{name: "default", port: 1751},
		{name: "environment", env: []string{"IPCLOCKER_PORT", "1888"}, port: 1888},
		{name: "flag overrides environment", args: []string{"--port", "1999"}, env: []string{"IPCLOCKER_PORT", "1888"}, port: 1999},
		{name: "LOCKERD_PORT overrides IPCLOCKER_PORT", env: []string{"IPCLOCKER_PORT", "1888", "LOCKERD_PORT", "1777"}, port: 1777},
		{name: "service name", args: []string{"--port", "ssh"}, port: 22},
		{name: "unknown service", args: []string{"--port", "lock-it"}, bad: "--port lock-it is neither a port number nor a service"},
		{name: "unknown service in the environment", env: []string{"IPCLOCKER_PORT", "lock-it"}, bad: "IPCLOCKER_PORT: lock-it"},
		{name: "out of range", args: []string{"--port", "70000"}, bad: "neither"},
		{name: "path as port", env: []string{"IPCLOCKER_PORT", "/run/l"}, path: "/run/l"},
		{name: "path overrides port", args: []string{"--path", "/run/l", "--port", "5"}, path: "/run/l"},
		{name: "path overrides environment", args: []string{"--path", "/run/l"}, env: []string{"IPCLOCKER_PORT", "9"}, path: "/run/l"},
		{name: "flag overrides a path in the environment", args: []string{"--port", "1999"}, env: []string{"LOCKERD_PATH", "/run/l"}, port: 1999},
		{name: "flag overrides a path in the file", args: []string{"--port", "1999", "--config", file}, port: 1999},
		{name: "environment overrides a path in the file", args: []string{"--config", file}, env: []string{"LOCKERD_PORT", "1999"}, port: 1999},
		{name: "path in the file overrides IPCLOCKER_PORT", args: []string{"--config", file}, env: []string{"IPCLOCKER_PORT", "1888"}, path: "/run/l"},
		{name: "options with one dash", args: []string{"-PORT", "1666", "-nofork"}, port: 1666},
	} {
		t.Run(c.name, func(t *testing.T) {
			o, _, err := parse(c.args, env(c.env...))
			if err != nil {
				t.Fatal(err)
			}
			if o.path != c.path {
				t.Fatalf("path %q, want %q", o.path, c.path)
			}
			if c.path != "" {
				return
			}
			port, err := o.clientPort(t.Context())
			if c.bad != "" {
				wantUsage(t, err, c.bad)
				return
			}
			if err != nil || port != c.port {
				t.Errorf("port %d, %v; want %d", port, err, c.port)
			}
		})
	}
}

// wantUsage checks that err is a usage error of one line, which contains the given text.
func wantUsage(t *testing.T, err error, text string) {
	t.Helper()
	var usage usageError
	if !errors.As(err, &usage) {
		t.Fatalf("error %v, want a usage error with %q", err, text)
	}
	if !strings.Contains(err.Error(), text) {
		t.Errorf("error %q does not contain %q", err, text)
	}
	if strings.Contains(err.Error(), "\n") {
		t.Errorf("error %q has more than one line", err)
	}
}

func TestBadOptionsAreExplained(t *testing.T) {
	for _, c := range []struct {
		args string
		want string
	}{
		{"--bogus", "unknown option --bogus"},
		{"--p 5", "--p is ambiguous: it fits --port and --path"},
		{"stray", `unexpected argument "stray"`},
		{"--bootstrap-expect x", "bootstrap-expect"},
		{"--host=", "--host is empty"},
		{"--host 127.0.0.1:1751", "--host 127.0.0.1:1751: wants a name or an address without a port: give the port with --port"},
		{"--port", "option --port requires a value"},
		{"--bootstrap-expect 10", "1 to 9 servers"},
		{"--bootstrap-expect -1", "1 to 9 servers"},
		{"--agent", "--join"},
		{"--agent --join a:1 --bootstrap-expect 3", "leave --bootstrap-expect out"},
		{"--agent --join a:1 --peer 127.0.0.1:9", "leave out --peer"},
		{"--join a:1 --bootstrap-expect 1", "leave one of them out"},
		{"--replace-after 1m", "give it with --bootstrap-expect"},
		{"--replace-after 1m --agent --join a:1", "no effect on an agent"},
		{"--replace-after 5s --bootstrap-expect 3", "at least 10s, or off"},
		{"--join a:1 --gossip off", "--gossip off works only for a cluster of one node"},
		{"--bootstrap-expect 3 --gossip off", "--gossip off works only for a cluster of one node"},
		{"--join a", "--join a: wants host:port"},
		{"--join 10.1.1.1:1754", "cannot reach --gossip 127.0.0.1:1754"},
		{"--http 1755", "--http 1755: wants host:port"},
		{"--http 127.0.0.1:http", `"http" is not a port`},
		{"--name a\tb", "white space"},
		{"--peer 0.0.0.0:1753", "--peer 0.0.0.0:1753 is open to other hosts"},
		{"--peer :1753", "is open to other hosts"},
		{"--gossip 10.1.1.1:1754", "give --insecure"},
		{"--host 0.0.0.0", "--host 0.0.0.0 is open to other hosts"},
		{"--host 10.1.1.1 --insecure", "give --plaintext any"},
		{"--http :1755", "give --plaintext any"},
		{"--gossip [::]:1754", "give --insecure"},
		{"--advertise 10.1.1.1", "--advertise 10.1.1.1 is for other hosts"},
		{"--peer 0.0.0.0:1753 --insecure", "name it with --advertise"},
		{"--advertise 0.0.0.0 --insecure", "not an address that other nodes can connect to"},
		{"--config /nonexistent", "/nonexistent"},
		{"--executors all", `"all" is unknown: use procs, fs or checkpoint`},
		{"--hooks /etc/hooks", "no effect without --executors"},
		{"--hook-timeout soon", "hook-timeout"},
		{"--hook-timeout 0s", "--hook-timeout 0s: wants more than 0"},
		{"--hook-timeout 1h", "at most 30s"},
		{"--protect /srv:/data", "separate paths with commas"},
		{"--protect /srv;/data", "separate paths with commas"},
		{"--protect /srv\t/data", "separate paths with commas"},
		{"--advertise [::] --insecure", "not an address that other nodes can connect to"},
		{"--protect data", "--protect data: wants an absolute path"},
	} {
		t.Run(c.args, func(t *testing.T) {
			o, _, err := parse(strings.Split(c.args, " "), env())
			if err == nil {
				err = o.validate(t.Context())
			}
			wantUsage(t, err, c.want)
		})
	}
	for _, c := range []struct {
		uid  int
		args string
		want string
	}{
		{7, "--executors fs", "only root can freeze and checkpoint"},
		{0, "--executors fs --hooks hooks.d", "--hooks hooks.d: wants an absolute path"},
	} {
		o, _, err := parse(strings.Fields(c.args), env())
		if err != nil {
			t.Fatal(err)
		}
		wantUsage(t, o.validateExecutors(c.uid), c.want)
	}
	o, _, err := parse(nil, func(string) string { return "" })
	if err != nil {
		t.Fatal(err)
	}
	if o.dataDir == "" {
		wantUsage(t, o.validate(t.Context()), "--data-dir")
	}
	home := func(name string) string {
		return map[string]string{"HOME": "/home/u", "XDG_STATE_HOME": "/state"}[name]
	}
	server, _, err := parse(nil, home)
	if err != nil {
		t.Fatal(err)
	}
	agent, _, err := parse([]string{"--agent"}, home)
	if err != nil {
		t.Fatal(err)
	}
	if agent.dataDir != server.dataDir+"-agent" {
		t.Errorf("the data directory of an agent is %s, want %s-agent", agent.dataDir, server.dataDir)
	}
}

func TestValidOptionsAreAccepted(t *testing.T) {
	for _, args := range []string{
		"",
		"--nofork",
		"--fork --debug",
		"--no-fork",
		"--gossip off --http off",
		"--bootstrap-expect 3 --join localhost:1754,localhost:2754",
		"--join localhost:1754",
		"--agent --join 127.0.0.1:1754",
		"--peer 0.0.0.0:1753 --gossip 0.0.0.0:1754 --advertise 10.1.1.1 --insecure --join 10.1.1.2:1754 --bootstrap-expect 3",
		"--peer localhost:1753",
		"--host 0.0.0.0 --http 0.0.0.0:1755 --plaintext any",
		"--http 0.0.0.0:1755 --http-private",
	} {
		o, _, err := parse(strings.Fields(args), env())
		if err == nil {
			err = o.validate(t.Context())
		}
		if err != nil {
			t.Errorf("%q: %v", args, err)
		}
	}
}

// A configuration file from a template often has lists without entries.
func TestEmptyListsInTheConfigFile(t *testing.T) {
	for _, key := range []string{"join", "http-names", "executors", "protect"} {
		for _, empty := range []string{`[]`, `""`} {
			o, _, err := parse([]string{"--config", configFile(t, key+" = "+empty)}, env())
			if err != nil || len(o.join)+len(o.httpNames)+len(o.executors)+len(o.protect) > 0 {
				t.Errorf("%s = %s: got %+v, %v; want empty lists", key, empty, o, err)
			}
		}
	}
}

func TestEveryTimeMayBeBareSecondsOrDays(t *testing.T) {
	flags(new(options)).VisitAll(func(f *pflag.Flag) {
		name, _ := pflag.UnquoteUsage(f)
		if name != "time" && name != "duration" || flagOnly[f.Name] {
			return
		}
		for value, want := range map[string]string{`90`: "1m30s", `90.5`: "1m30.5s", `"90"`: "1m30s", `"1d"`: "24h0m0s"} {
			o := &options{set: map[string]string{}}
			fs := flags(o)
			err := fromText(o, fs, "lockerd.toml", []byte(f.Name+" = "+value))
			if got := fs.Lookup(f.Name).Value.String(); err != nil || got != want {
				t.Errorf("%s = %s: got %s, %v; want %s", f.Name, value, got, err, want)
			}
		}
	})
}

func TestConfigFileErrorsNameTheLine(t *testing.T) {
	for _, c := range []struct{ text, want string }{
		{"name = \"a\"\nprot = \"1\"\n", `line 2: unknown key "prot"`},
		{"# no\n\n[peer]\naddr = \"x\"\n", "line 3: peer: wants a text"},
		{"[tls]\ncert = \"x\"\n", `line 1: unknown key "tls"`},
		{"name = 5\n", "line 1: name: wants a text in quotes"},
		{"data_dir = \"x\"\n", "did you mean data-dir?"},
		{"hook-timeout = true\n", `line 1: hook-timeout: wants a number of seconds, or a time in quotes, as in "30s"`},
		{"\ndebug = \"yes\"\n", "line 2: debug: wants true or false"},
		{"bootstrap-expect = \"3\"\n", "wants a whole number"},
		{"pidstat-port = true\n", "line 1: pidstat-port: wants a number, or a service name"},
		{"join = [1, 2]\n", "wants a list of texts"},
		{"version = true\n", "unknown key"},
		{"config = \"b\"\n", "unknown key"},
		{"name = \"a\"\nname = \"b\"\n", "line 2"},
		{"name = \n", "line 1"},
		{"x = \"" + strings.Repeat("x", maxFile) + "\"\n", "longer than"},
	} {
		_, _, err := parse([]string{"--config", configFile(t, c.text)}, env())
		if err == nil {
			t.Errorf("%.40q was accepted", c.text)
			continue
		}
		wantUsage(t, err, c.want)
	}
}

// A value may come from a source that no shell has read, for example from an env file. Then it
// can still have quotes, blanks and line ends around it.
func TestQuotesAndBlanksAreTrimmed(t *testing.T) {
	check := func(o *options, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		if o.host != "::1" || o.dataDir != "/home/u/locks" || strings.Join(o.join, " ") != "a:1 b:2" || strings.Join(o.protect, "+") != "/srv/my data+/b" || o.expect != 3 || o.port != "" {
			t.Errorf("a value was not trimmed or not split: %+v", o)
		}
	}
	o, _, err := parse(nil, env("LOCKERD_HOST", `"[::1]"`+"\r", "LOCKERD_DATA_DIR", "'~/locks'", "LOCKERD_JOIN", "a:1, b:2\n",
		"LOCKERD_PROTECT", "/srv/my data\n/b\n", "LOCKERD_BOOTSTRAP_EXPECT", "03 ", "LOCKERD_PORT", "tcp://10.96.0.12:1751", "IPCLOCKER_PORT", "tcp://10.96.0.13:1751"))
	check(o, err)
	o, _, err = parse([]string{"--config", configFile(t, "\ufeffhost = \"[::1] \"\r\ndata-dir = \"~/locks\"\r\njoin = \"a:1; b:2\"\r\nprotect = [\"/srv/my data\", \"/b\"]\r\nbootstrap-expect = 3\r\n")}, env())
	check(o, err)
	o, _, err = parse([]string{"--host=[::1]", "--data-dir=~/locks", "--join", "a:1 b:2", "--protect", "/srv/my data, /b", "--bootstrap-expect=3"}, env())
	check(o, err)
}

func TestHomeIsExpanded(t *testing.T) {
	file := configFile(t, "name = \"n1\"")
	o, _, err := parse([]string{"--config=~/" + filepath.Base(file), "--port=~/sock"}, env("HOME", filepath.Dir(file)))
	if err != nil {
		t.Fatal(err)
	}
	if want := filepath.Join(filepath.Dir(file), "sock"); o.name != "n1" || o.path != want {
		t.Errorf("got the name %q and the path %q, want n1 and %s", o.name, o.path, want)
	}
}

func TestUnknownVariablesAreFound(t *testing.T) {
	got := unknownVariables(flags(&options{}), []string{
		"LOCKERD_JION=a:1", "LOCKERD_DATADIR=/d", "LOCKERD_DATA_DIR=/d", "LOCKERD_CRIU=/c", "PATH=/bin", "MY_LOCKERD_X=1",
		"LOCKERD_HOOK_RUN=1", "LOCKERD_CHECKPOINT_SOCKET=@s",
		"LOCKERD_SERVICE_HOST=10.96.0.12", "LOCKERD_SERVICE_PORT_CLIENTS=1751", "LOCKERD_PORT=tcp://10.96.0.12:1751", "LOCKERD_PORT_1751_TCP_ADDR=10.96.0.12",
	})
	if strings.Join(got, " ") != "LOCKERD_DATADIR LOCKERD_JION" {
		t.Errorf("got unknown variables %q, want LOCKERD_DATADIR and LOCKERD_JION", got)
	}
}

func TestVariablesThatAreNotReadAreFound(t *testing.T) {
	for _, name := range []string{"LOCKERD_data_dir", "LOCKERD_DATA-DIR", "lockerd_data_dir", "LOCKERD_IDLE_EXIT"} {
		if got := unknownVariables(flags(&options{}), []string{name + "=1"}); len(got) != 1 {
			t.Errorf("%s is not reported", name)
		}
	}
}

func TestEmptyOptionsAreRefused(t *testing.T) {
	flags(&options{}).VisitAll(func(f *pflag.Flag) {
		if f.NoOptDefVal != "" {
			return
		}
		_, _, err := parse([]string{"--" + f.Name, ""}, env("LOCKERD_DATA_DIR", t.TempDir()))
		switch f.Name {
		case "admin", "advertise", "executors", "hooks", "http-names", "name", "pidstat-port", "protect":
			if err != nil {
				t.Errorf("--%s: got %v, want the default", f.Name, err)
			}
		default:
			wantUsage(t, err, "--"+f.Name)
		}
	})
}

// A unit that all servers share often has --join=${JOIN}, which is empty on the first server.
func TestJoinMayBeEmptyIfAnotherOptionAsksForANewCluster(t *testing.T) {
	for _, args := range [][]string{
		{"--bootstrap-expect", "1"},
		{"--bootstrap-expect", "3"},
		{"--gossip", "off"},
		{"--config", configFile(t, "bootstrap-expect = 3")},
	} {
		if o, _, err := parse(append(args, "--join="), env()); err != nil || len(o.join) > 0 {
			t.Errorf("%q: got %+v, %v; want no node to join", args, o, err)
		}
	}
}

func TestEmptyValueAddsNothingToAList(t *testing.T) {
	if o, _, err := parse([]string{"--join", "", "--join", "a:1", "--join="}, env()); err != nil || !slices.Equal(o.join, []string{"a:1"}) {
		t.Errorf("got %+v, %v; want only a:1", o, err)
	}
}

func TestJoinMayBeEmptyForAServerWithData(t *testing.T) {
	dir := t.TempDir()
	args := []string{"--join=", "--data-dir", dir}
	_, _, err := parse(args, env())
	wantUsage(t, err, "--join is empty")

	peer, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	node, err := cluster.Open(t.Context(), cluster.Config{Name: "n1", DataDir: dir, PeerListener: peer, Logger: hclog.NewNullLogger()})
	if err != nil {
		t.Fatal(err)
	}
	if err := node.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, _, err := parse(args, env()); err != nil {
		t.Errorf("after the first start: %v", err)
	}
}

func TestPortOrPathMayBeEmptyBesideTheOther(t *testing.T) {
	for _, c := range []struct {
		args, env  []string
		port, path string
	}{
		{args: []string{"--path=", "--port", "9"}, port: "9"},
		{args: []string{"--path="}, env: []string{"LOCKERD_PORT", "9"}, port: "9"},
		{args: []string{"--path=", "--config", configFile(t, "port = 9")}, port: "9"},
		{args: []string{"--port=", "--path", "/s"}, path: "/s"},
		{args: []string{"--port="}, env: []string{"LOCKERD_PATH", "/s"}, path: "/s"},
	} {
		if o, _, err := parse(c.args, env(c.env...)); err != nil || o.port != c.port || o.path != c.path {
			t.Errorf("%q with %q: got %+v, %v; want the port %q and the path %q", c.args, c.env, o, err, c.port, c.path)
		}
	}
}

func TestAdvertiseMayHaveBrackets(t *testing.T) {
	for given, want := range map[string]string{"[2001:db8::1]": "2001:db8::1", "[2001:db8::1]:9": "[2001:db8::1]:9"} {
		if o, _, err := parse([]string{"--advertise", given}, env()); err != nil || o.advertise != want {
			t.Errorf("%s: got %+v, %v; want %s", given, o, err, want)
		}
	}
}

func TestErrorsAreShortAndPrintable(t *testing.T) {
	var errs strings.Builder
	run([]string{"--join", "\x1b[2J\u009b" + strings.Repeat("x", 100_000)}, env(), nil, &errs, &errs)
	if got := errs.String(); len(got) > 3000 || !strings.Contains(got, `--join \x1b[2J\u009b`) || !strings.HasSuffix(got, "wants host:port\n") {
		t.Errorf("got %d bytes: %.100q; want a short line with the option, the escaped value and the advice", len(got), got)
	}
}

// systemd must keep restarting a service, and must not stop it because of an out-of-memory kill.
func TestUnitsKeepRunning(t *testing.T) {
	for _, unit := range []string{"lockerd.service", "pidstatd.service"} {
		text, err := os.ReadFile("../../deploy/" + unit)
		if err != nil {
			t.Fatal(err)
		}
		head, service, _ := strings.Cut(string(text), "[Service]")
		if !strings.Contains(head, "\nStartLimitIntervalSec=0\n") || !strings.Contains(service, "\nOOMPolicy=continue\n") {
			t.Errorf("%s needs StartLimitIntervalSec=0 in [Unit] and OOMPolicy=continue in [Service]", unit)
		}
	}
}

func TestErrorNamesTheBadVariable(t *testing.T) {
	_, _, err := parse(nil, env("LOCKERD_BOOTSTRAP_EXPECT", "three"))
	wantUsage(t, err, `LOCKERD_BOOTSTRAP_EXPECT in the environment: "three": wants a whole number`)
}

func TestStateDir(t *testing.T) {
	for _, c := range []struct {
		uid  int
		env  func(string) string
		want string
	}{
		{0, env(), "/var/lib/lockerd"},
		{1000, env(), "/home/u/.local/state/lockerd"},
		{1000, env("XDG_STATE_HOME", "/s"), "/s/lockerd"},
		{1000, env("XDG_STATE_HOME", "relative"), "/home/u/.local/state/lockerd"},
		{1000, env("HOME", ""), ""},
	} {
		if got := stateDir(c.uid, c.env); got != c.want {
			t.Errorf("uid %d: got %q, want %q", c.uid, got, c.want)
		}
	}
}

func FuzzConfigFile(f *testing.F) {
	f.Add([]byte("name = \"a\"\njoin = [\"x:1\"]\n"))
	f.Add([]byte("[a.b]\nc = 1979-05-27"))
	f.Fuzz(func(t *testing.T, text []byte) {
		o := &options{set: map[string]string{}}
		err := fromText(o, flags(o), "f", text)
		var usage usageError
		if err != nil && !errors.As(err, &usage) {
			t.Fatalf("got error %v, want a usage error", err)
		}
	})
}

func TestCommandLineTurnsReplacingOff(t *testing.T) {
	file := configFile(t, `replace-after = "2m"`)
	for _, value := range []string{"off", "0"} {
		o, _, err := parse([]string{"--config", file, "--replace-after", value}, env())
		if err != nil || o.replaceAfter != 0 {
			t.Errorf("--replace-after %s: %v, or the file's value has stayed", value, err)
		}
	}
}

package clientconfig

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

const sample = `servers = ["a", "b:7"]
http = "a:8"
key-file = "client.key"

[lockersh]
timeout = "1h"
grace = 2.5
`

func TestLaterSourcesWin(t *testing.T) {
	const defaults = " timeout=1h grace=2.5"
	for _, c := range []struct{ user, env, want string }{
		{"", "", "[a b:7] [a:8] {~/client.key   }" + defaults},
		{"\ufeffservers = 'c, d:9'\r\n", "", "[c d:9] [] {~/client.key   }" + defaults},
		{"http = 'c:1'", "", "[a b:7] [c:1] {~/client.key   }" + defaults},
		{"key-file = '~/k'\n[lockersh]\ngrace = 3\nquiet = true", "", "[a b:7] [a:8] {~/k   } timeout=1h grace=3 quiet=true"},
		{"servers = 'c'", "IPCLOCKER_HOST=x:y", "[x y] [] {~/client.key   }" + defaults},
		{"", "IPCLOCKER_PORT=/s", "[/s] [] {~/client.key   }" + defaults},
		{"", "IPCLOCKER_TLS_CA=ca", "[a b:7] [a:8] {   ca}" + defaults},
		{"wrong", Variable + "=off", "[] [] {   }"},
		{"servers = 'c'", Variable + "=~/" + userFile, "[c] [] {   }"},
		{"", Variable + "=~/none", "cannot read the client configuration: open ~/none: no such file or directory"},
	} {
		home := t.TempDir()
		for _, name := range strings.Fields("HOST PORT KEY_FILE TLS_CERT TLS_KEY TLS_CA") {
			t.Setenv("IPCLOCKER_"+name, "")
		}
		t.Setenv(Variable, "")
		t.Setenv("HOME", home)
		if name, value, ok := strings.Cut(c.env, "="); ok {
			t.Setenv(name, value)
		}
		for name, text := range map[string]string{"system": sample, userFile: c.user} {
			if text == "" {
				continue
			}
			path := filepath.Join(home, name)
			_ = os.MkdirAll(filepath.Dir(path), 0o700)
			if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		config, err := load(filepath.Join(home, "system"))
		got := fmt.Sprint(config.Servers, config.HTTP, config.Keys)
		for _, d := range config.Lockersh {
			got += " " + d.Name + "=" + d.Value
		}
		if err != nil {
			got = err.Error()
		}
		if got = strings.ReplaceAll(got, home, "~"); got != c.want {
			t.Errorf("%q, %s:\n got %s\nwant %s", c.user, c.env, got, c.want)
		}
	}
}

var wrongFiles = map[string]string{
	"# servers\nserver = 'a'":   `line 2: unknown key "server"`,
	"\n\nx.y = 1":               `line 3: unknown key "x"`,
	"\n[client]\nservers = 'a'": `line 2: unknown key "client"`,
	"\nservers = lock1":         `line 2: expected value`,
	"\nservers\n\n":             `line 2: expected`,
	"servers = []":              "line 1: servers: the list is empty",
	"servers = [1]":             "line 1: servers: wants addresses in quotes",
	"servers = 'a:99999'":       `line 1: servers: "99999" is neither`,
	"servers = 'a;b'":           `line 1: servers: "a;b" is not a host`,
	"servers = 'tcp://a'":       "line 1: servers: wants host or host:port",
	"servers = “a”":             "line 1: the line has typographic quotes",
	"servers\u00a0= 'a'":        "line 1: the line has an invisible character",
	"\xff\xfes\x00":             "line 1: the file is binary or UTF-16",
	"key-file = ''":             "line 1: key-file: wants the name of a file",
	"tls-cert = 'c'":            "line 1: a certificate needs all",
	"lockersh = 1":              "line 1: lockersh must be a table",
	"[lockersh]\nservers = 'a'": "line 2: servers is not an option of lockersh",
	"[lockersh]\n\ngrace = [1]": `line 3: "grace" wants`,
}

func TestWrongFileNamesLineAndCause(t *testing.T) {
	for text, want := range wrongFiles {
		if _, err := parse("f", text); err == nil || !strings.HasPrefix(err.Error(), "f, "+want) {
			t.Errorf("%q: got %v, want %s", text, err, want)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add(sample)
	for text := range wrongFiles {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if _, err := parse("f", text); err != nil && (!strings.HasPrefix(err.Error(), "f, line ") || strings.Contains(err.Error(), "\n")) {
			t.Errorf("got %q, want one line that names the place", err)
		}
	})
}

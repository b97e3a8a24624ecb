// Package sitefiles writes the folders of lockctl init: for each role, the keys, the configuration
// and a script that installs them. No file depends on the host that gets it.
package sitefiles

import (
	"bytes"
	"embed"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"text/template"

	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/host/atomicfile"
	"github.com/lockerd/lockerd/internal/settings/clientconfig"
	"github.com/lockerd/lockerd/internal/settings/getopt"
	"github.com/lockerd/lockerd/internal/settings/replacing"
)

//go:embed templates
var templates embed.FS

// maxServers is the limit of lockerd --bootstrap-expect.
const maxServers = 9

// Site describes a cluster.
type Site struct {
	Servers   []string   // from ParseServers
	Keys      []keys.Key // server keys
	IPCLocker bool       // admit clients without a key, and use pidstat
	Failover  string     // from ParseFailover
	Executors []string   // from ParseExecutors

	ReplaceAfter replacing.Silence
	DNSName      string // from ParseDNSName, or empty
}

// ParseServers returns the host names and addresses in args. An argument may be a list, as in
// IPCLOCKER_HOST. The results need no quoting in TOML strings and shell commands.
func ParseServers(args []string) (hosts []string, err error) {
	for _, word := range strings.FieldsFunc(strings.Join(args, " "), separates) {
		for _, entry := range clientconfig.SplitHosts(word) {
			host, err := parseHost(entry)
			if err != nil {
				return nil, fmt.Errorf("%s %w", getopt.Quote(word), err)
			}
			if slices.Contains(hosts, host) {
				return nil, fmt.Errorf("%s is named twice: each server needs a host of its own", host)
			}
			if hosts = append(hosts, host); len(hosts) > maxServers {
				return nil, fmt.Errorf("a cluster has at most %d servers: name three or five, and run agents on the other hosts", maxServers)
			}
		}
	}
	if len(hosts) == 0 || slices.Contains(args, "") {
		return nil, errors.New("the name of a server is missing or empty: name their hosts, as in lockctl init lock1 lock2 lock3")
	}
	return hosts, nil
}

// ParseDNSName checks a name that has the addresses of all the servers.
func ParseDNSName(text string, servers []string) (string, error) {
	name, err := parseHost(strings.TrimSpace(text))
	switch {
	case err != nil:
		return "", err
	case net.ParseIP(name) != nil:
		return "", errors.New("is an address: give a name, which can have the addresses of several servers")
	case len(servers) == 1:
		return "", errors.New("needs several servers: a single one is always asked by its own name")
	case slices.Contains(servers, name):
		return "", errors.New("is the name of one server: give another name, with the addresses of all servers")
	}
	return name, nil
}

var hostName = regexp.MustCompile(`^(\w[\w-]{0,62}\.)*\w[\w-]{0,62}$`)

func parseHost(entry string) (string, error) {
	host, port, _ := clientconfig.SplitHostPort(entry)
	host = strings.TrimSuffix(strings.ToLower(host), ".")
	ip, _ := netip.ParseAddr(host)
	switch {
	case port != "":
		return "", errors.New("has a port: give only the host, and edit the files afterwards for other ports")
	case ip.IsGlobalUnicast() && ip.Zone() == "":
		return ip.Unmap().String(), nil
	case ip.IsValid(), host == "localhost":
		return "", errors.New("cannot be reached from other hosts: give the name or address that they use; a single host needs its own name too")
	case len(host) > 253 || !hostName.MatchString(host) || strings.Trim(host, "0123456789.") == "":
		return "", errors.New("is neither a host name nor an IP address")
	}
	return host, nil
}

// Write creates the folders server, agent and client in dir. It writes all of them or none, and
// fails if one exists.
func (s Site) Write(dir string) (err error) {
	var made []string
	defer func() {
		if err != nil {
			for _, path := range made {
				_ = os.RemoveAll(path) // the first error says more
			}
		}
	}()
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	for _, role := range []keys.Role{keys.Server, keys.Agent, keys.Client} {
		path := filepath.Join(dir, role.String())
		if err := os.Mkdir(path, 0o700); errors.Is(err, fs.ErrExist) {
			return fmt.Errorf("%s exists, and may have the key of a cluster: give another --dir", path)
		} else if err != nil {
			return err
		}
		made = append(made, path)
		files, err := folder{s, role}.files()
		if err != nil {
			return err
		}
		for name, text := range files {
			if err := atomicfile.Write(filepath.Join(path, name), text, 0o600); err != nil {
				return err
			}
		}
	}
	return nil
}

// folder is the input of the templates.
type folder struct {
	Site
	Role keys.Role
}

func (f folder) IsServer() bool { return f.Role == keys.Server }
func (f folder) IsNode() bool   { return f.Role != keys.Client }

// Alone reports whether the folder is for the only server of its cluster.
func (f folder) Alone() bool { return f.IsServer() && len(f.Servers) == 1 }

// names returns the names by which hosts find the servers.
func (f folder) names() []string {
	if f.DNSName != "" {
		return []string{f.DNSName}
	}
	return f.Servers
}

// Join returns the servers' gossip addresses.
func (f folder) Join() (list []string) {
	for _, host := range f.names() {
		list = append(list, net.JoinHostPort(host, "1754"))
	}
	return list
}

// Asked returns the hosts that clients ask, their own host first. A single server is always asked by
// its name: on a second host, its folder would form another cluster.
func (f folder) Asked() []string {
	if f.IsNode() && !f.Alone() {
		return append([]string{f.Socket()}, f.names()...)
	}
	return f.names()
}

// Socket returns where a host's clients reach its node. It is in the unit's RuntimeDirectory.
func (folder) Socket() string { return "/run/lockerd/client.sock" }

// dropIns returns the names of the files that lockerd.service needs for the executors.
func (f folder) dropIns() []string {
	switch {
	case !f.IsNode() || len(f.Executors) == 0:
		return nil
	case slices.Contains(f.Executors, "checkpoint"):
		return []string{"executors.conf", "jobs.conf"}
	}
	return []string{"executors.conf"}
}

// files returns the content of the folder, by file name.
func (f folder) files() (files map[string][]byte, err error) {
	files = make(map[string][]byte)
	for _, role := range slices.Compact([]keys.Role{f.Role, keys.Client}) {
		name := role.String() + ".key"
		for _, k := range f.Keys {
			if k, err = k.For(role); err != nil {
				return nil, err
			}
			files[name] = fmt.Appendln(files[name], k.Line())
		}
	}
	files["client.pem"], err = keys.ExportForAnyUser(f.Keys)
	if err != nil {
		return nil, err
	}
	for _, name := range f.dropIns() {
		files[name], err = templates.ReadFile("templates/" + name)
		if err != nil {
			return nil, err
		}
	}
	list := func(items []string) string { return `["` + strings.Join(items, `", "`) + `"]` }
	all := template.Must(template.New("").Funcs(template.FuncMap{"list": list}).ParseFS(templates, "templates/*.tmpl"))
	names := []string{"install", "client.toml"}
	if f.IsNode() {
		names = append(names, "lockerd.toml")
	}
	for _, name := range names {
		var text bytes.Buffer
		if err := all.ExecuteTemplate(&text, name+".tmpl", f); err != nil {
			return nil, err
		}
		files[name] = text.Bytes()
	}
	return files, nil
}

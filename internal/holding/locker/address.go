package locker

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"sync"

	"github.com/lockerd/lockerd/internal/host/services"
	"github.com/lockerd/lockerd/internal/settings/clientconfig"
)

// defaultPort is the port of the line protocol if neither the options, the environment nor
// /etc/services give one.
const defaultPort = "1751"

// source says where a list of servers comes from.
type source struct {
	file    string // the client.toml that names them, if any
	guessed bool   // nothing names a server, so the list has the default port of this host
}

// endpoints completes o from the configuration files and the environment. It returns the addresses
// of the servers, in the order in which to try them, and their source.
func (o *Options) endpoints() (list []string, from source, err error) {
	if o.Dial != nil {
		return []string{"the local socket"}, from, nil
	}
	config, err := clientconfig.Load()
	if err != nil {
		return nil, from, err
	}
	if err := o.loadCredentials(config.Keys); err != nil {
		return nil, from, err
	}
	if len(o.Hosts) == 0 {
		from.file = config.ServersFile
	}
	from.guessed = len(o.Hosts)+len(config.Servers) == 0 && o.portOrSocket() == ""
	list, err = o.addresses(config.Servers)
	return list, from, err
}

// addresses returns the servers that o names, or else the configured ones.
func (o *Options) addresses(configured []string) ([]string, error) {
	port := o.portOrSocket()
	if o.Family != INET && (o.Family == UNIX || strings.HasPrefix(port, "/")) {
		if (endpoint{Name: port}).Network() != "unix" {
			port = "./" + port // a relative path with a colon
		}
		return []string{port}, nil
	}
	hosts := o.Hosts
	if len(hosts) == 0 {
		hosts = configured
	}
	if len(hosts) == 0 {
		hosts = []string{"localhost"}
	}
	if list := strings.Join(hosts, ":"); hasURL(list) {
		return nil, fmt.Errorf("lock servers %q: give a host or host:port, not a URL", list)
	}
	var all []string
	for _, h := range hosts {
		if strings.HasPrefix(h, "/") {
			all = append(all, h)
			continue
		}
		err := clientconfig.CheckServer(h)
		if err != nil {
			return nil, fmt.Errorf("lock servers %q: %w", strings.Join(hosts, " "), err)
		}
		host, p, _ := clientconfig.SplitHostPort(h)
		if p, err = portNumber(cmp.Or(p, port)); err != nil {
			return nil, err
		}
		all = append(all, net.JoinHostPort(host, p))
	}
	return all, nil
}

// hasURL reports whether a list in the form of IPCLOCKER_HOST has a URL. But a://run/socket is a host and a path.
func hasURL(list string) bool {
	scheme, rest, found := strings.Cut(strings.ToLower(list), "://")
	isWeb := strings.HasSuffix(scheme, "http") || strings.HasSuffix(scheme, "https")
	return found && (isWeb || !strings.Contains(strings.TrimSuffix(rest, "/"), "/"))
}

// portOrSocket returns the port for the hosts that name none, or the path of a UNIX socket. It
// returns "" for the default port.
func (o *Options) portOrSocket() string {
	if o.Port != "" {
		return o.Port
	}
	env := fromKubernetes(strings.TrimSpace(os.Getenv("IPCLOCKER_PORT")))
	switch {
	case o.Family == UNIX && (env == "" || clientconfig.IsPort(env)):
		return DefaultSocket // the caller wants a UNIX socket, but the environment names none
	case o.Family != UNIX && len(o.Hosts) > 0 && strings.HasPrefix(env, "/"):
		return "" // the environment names a UNIX socket, but the caller wants other servers
	}
	return env
}

// fromKubernetes returns the port from a value of the form tcp://ADDRESS:PORT. If a service is
// called ipclocker, Kubernetes sets IPCLOCKER_PORT to such a value in pods. Other values stay
// as they are.
func fromKubernetes(port string) string {
	if rest, ok := strings.CutPrefix(port, "tcp://"); ok {
		return rest[strings.LastIndexByte(rest, ':')+1:]
	}
	return port
}

// SplitHosts splits a list in the form of IPCLOCKER_HOST: hosts separated by colons, commas or
// blanks. A number after a host and a colon is the port of that host, so "a:b:1752" splits into "a" and
// "b:1752". An IPv6 address needs brackets if a colon separates it from another host or from its port.
// If the list contains the path of a UNIX socket, only colons separate hosts.
func SplitHosts(list string) []string { return clientconfig.SplitHosts(list) }

// portNumber returns the port number for a number or the name of a TCP service (services(5)).
// For "" it returns sitePort.
func portNumber(p string) (string, error) {
	if clientconfig.IsPort(p) {
		return p, nil
	}
	if p == "" {
		return sitePort(), nil
	}
	if n := services.Port(context.Background(), "tcp", p); n > 0 {
		return strconv.Itoa(int(n)), nil
	}
	return "", fmt.Errorf("port %q is neither a number from 1 to 65535 nor a service of /etc/services", p)
}

// sitePort returns the port of the service lockerd, or else defaultPort. A process reads /etc/services only once for it.
var sitePort = sync.OnceValue(func() string {
	if n := services.Listed("tcp", "lockerd"); n > 0 {
		return strconv.Itoa(int(n))
	}
	return defaultPort
})

package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"unicode"

	"github.com/lockerd/lockerd/internal/services"
)

// defaultPort is the port of the line protocol if neither the options, the environment nor
// /etc/services give one.
const defaultPort = "1751"

// endpoint is where a server listens: the network and the address, as net.Dial takes them.
type endpoint struct{ network, addr string }

func (e endpoint) String() string { return e.addr }

// endpoints returns the addresses of the servers of o, in the order in which to try them.
func (o *Options) endpoints() ([]endpoint, error) {
	if o.Dial != nil {
		return []endpoint{{addr: "the local socket"}}, nil
	}
	port := o.portOrSocket()
	if o.Family != INET && (o.Family == UNIX || strings.HasPrefix(port, "/")) {
		return []endpoint{{"unix", port}}, nil
	}
	hosts := o.Hosts
	if len(hosts) == 0 {
		hosts = SplitHosts(cmp.Or(os.Getenv("IPCLOCKER_HOST"), "localhost"))
	}
	var all []endpoint
	for _, h := range hosts {
		if strings.HasPrefix(h, "/") {
			all = append(all, endpoint{"unix", h})
			continue
		}
		host, p, err := splitHostPort(h)
		if err == nil {
			err = checkHost(host)
		}
		if err != nil {
			return nil, fmt.Errorf("lock servers %q: %w", strings.Join(hosts, " "), err)
		}
		if p, err = portNumber(cmp.Or(p, port)); err != nil {
			return nil, err
		}
		all = append(all, endpoint{"tcp", net.JoinHostPort(host, p)})
	}
	if len(all) == 0 {
		return nil, errors.New("IPCLOCKER_HOST names no host")
	}
	return all, nil
}

// portOrSocket returns the port for the hosts that name none, or the path of a UNIX socket. It
// returns "" for the default port.
func (o *Options) portOrSocket() string {
	if o.Port != "" {
		return o.Port
	}
	env := fromKubernetes(strings.TrimSpace(os.Getenv("IPCLOCKER_PORT")))
	switch {
	case o.Family == UNIX && (env == "" || isPort(env)):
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

// checkHost returns an error if h cannot be a host. It refuses characters that no host name has,
// such as quotes. It also refuses a number. A number gets here if it is too large for a port, such
// as the 99999 of "a:99999", or if no host comes before it.
func checkHost(h string) error {
	if h != "" && strings.Trim(h, "0123456789") == "" {
		return fmt.Errorf("%q is neither a host nor a port from 1 to 65535", h)
	}
	unprintable := func(r rune) bool { return !unicode.IsPrint(r) }
	if strings.ContainsFunc(h, unprintable) || strings.ContainsAny(h, " \"'`,;/\\<>(){}[]|&$=?*") {
		return fmt.Errorf("%q is not a host name", h)
	}
	return nil
}

// SplitHosts splits a list in the form of IPCLOCKER_HOST: hosts separated by colons, commas or
// blanks. A number after a host and a colon is the port of that host, so "a:b:1752" splits into "a" and
// "b:1752". An IPv6 address needs brackets if a colon separates it from another host or from its port.
// If the list contains the path of a UNIX socket, only colons separate hosts.
func SplitHosts(list string) []string {
	if strings.Contains(list, "/") {
		return splitColons(strings.TrimSpace(list))
	}
	var hosts []string
	for _, part := range strings.FieldsFunc(list, func(r rune) bool { return r == ',' || unicode.IsSpace(r) }) {
		hosts = append(hosts, splitColons(part)...)
	}
	return hosts
}

// splitColons does the work of SplitHosts for a list that is separated only by colons.
func splitColons(list string) []string {
	if a, err := netip.ParseAddr(list); err == nil && a.Is6() {
		return []string{"[" + list + "]"}
	}
	var hosts []string
	for rest := list; rest != ""; {
		var h string
		end := -1
		if strings.HasPrefix(rest, "[") {
			end = strings.IndexByte(rest, ']')
		}
		if i := strings.IndexByte(rest[end+1:], ':'); i < 0 {
			h, rest = rest, ""
		} else {
			h, rest = rest[:end+1+i], rest[end+2+i:]
		}
		if h == "" {
			continue
		}
		if n := len(hosts); n > 0 && isPort(h) && !strings.HasPrefix(hosts[n-1], "/") && !hasPort(hosts[n-1]) {
			hosts[n-1] += ":" + h
			continue
		}
		hosts = append(hosts, h)
	}
	return hosts
}

func isPort(s string) bool {
	n, err := strconv.ParseUint(s, 10, 16)
	return err == nil && n > 0
}

func hasPort(host string) bool {
	_, port, err := splitHostPort(host)
	return err == nil && port != ""
}

// splitHostPort splits an address of the form host, host:port, v6, [v6] or [v6]:port.
func splitHostPort(s string) (host, port string, err error) {
	if a, err := netip.ParseAddr(s); err == nil && a.Is6() {
		return s, "", nil
	}
	if strings.HasPrefix(s, "[") && strings.HasSuffix(s, "]") {
		return s[1 : len(s)-1], "", nil
	}
	if !strings.Contains(s, ":") {
		return s, "", nil
	}
	host, port, err = net.SplitHostPort(s)
	if err != nil || host == "" || port == "" {
		return "", "", fmt.Errorf("%q does not have the form host, host:port or [v6]:port", s)
	}
	return host, port, nil
}

// portNumber returns the port number for a number or the name of a TCP service (services(5)).
// For "" it returns the port of the service lockerd, or else defaultPort.
func portNumber(p string) (string, error) {
	if isPort(p) {
		return p, nil
	}
	switch n := services.Port(context.Background(), "tcp", cmp.Or(p, "lockerd")); {
	case n > 0:
		return strconv.Itoa(int(n)), nil
	case p == "":
		return defaultPort, nil
	}
	return "", fmt.Errorf("port %q is neither a number from 1 to 65535 nor a service of /etc/services", p)
}

// describe lists servers for messages: "a:1751 or b:1752".
func describe(all []endpoint) string {
	names := make([]string, len(all))
	for i, e := range all {
		names[i] = e.addr
	}
	return strings.Join(names, " or ")
}

package admin

import (
	"cmp"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"unicode"

	"github.com/lockerd/lockerd/internal/conn/seek"
	"github.com/lockerd/lockerd/internal/settings/clientconfig"
	"github.com/lockerd/lockerd/internal/settings/getopt"
)

// DefaultAddr is the usual HTTP port of the node on this host.
const DefaultAddr = "127.0.0.1:" + defaultPort

const defaultPort = "1755"

// FromEnvironment returns the addresses and credentials that all clients share: those of client.toml,
// and of the variables IPCLOCKER_HOST, IPCLOCKER_KEY_FILE and IPCLOCKER_TLS_*. It also reads
// LOCKERD_HTTP and LOCKERD_TOKEN. Variables win over the file.
func FromEnvironment() (Options, error) {
	config, err := clientconfig.Load()
	if err != nil {
		return Options{}, err
	}
	o := Options{
		Addrs: config.HTTP, Token: getopt.Unquote(os.Getenv("LOCKERD_TOKEN")),
		KeyFile: config.Keys.Keys, CertFile: config.Keys.Cert, CertKeyFile: config.Keys.CertKey, CAFile: config.Keys.CA,
	}
	if list := getopt.Unquote(os.Getenv("LOCKERD_HTTP")); list != "" && list != "off" {
		o.Addrs = []string{list}
	}
	for _, server := range config.Servers {
		if host, _, err := clientconfig.SplitHostPort(server); err == nil && !strings.HasPrefix(server, "/") {
			o.Hosts = append(o.Hosts, host)
		}
	}
	return o, nil
}

// readAddresses sets the nodes to ask, and reports whether an address demands TLS.
func (c *Client) readAddresses() (https bool, err error) {
	lists := c.options.Addrs
	if len(lists) == 0 {
		lists = slices.DeleteFunc(slices.Clone(c.options.Hosts), func(h string) bool { return h == "localhost" || h == "127.0.0.1" })
		if len(lists) > 0 {
			c.local.Name = DefaultAddr
		} else {
			lists = []string{DefaultAddr}
		}
	}
	addrs, https, err := parseAddresses(strings.Join(lists, ","))
	c.nodes = seek.NewList(addrs)
	return https, err
}

// parseAddresses turns a list into addresses of the form HOST:PORT. It accepts URLs, which users may
// copy from the web console.
func parseAddresses(list string) (addrs []string, https bool, err error) {
	words := strings.FieldsFunc(list, func(r rune) bool { return r == ',' || unicode.IsSpace(r) })
	if len(words) == 0 || len(words) > seek.MaxServers {
		return nil, false, fmt.Errorf("the list of HTTP addresses has %d entries: give 1 to %d", len(words), seek.MaxServers)
	}
	for _, word := range words {
		addr := word
		if scheme, rest, ok := strings.Cut(word, "://"); ok && slices.Contains([]string{"http", "https"}, strings.ToLower(scheme)) {
			addr, https = strings.TrimSuffix(rest, "/"), https || strings.EqualFold(scheme, "https")
		}
		if port, ok := strings.CutPrefix(addr, ":"); ok && clientconfig.IsPort(port) {
			addr = "127.0.0.1" + addr // lockerd reads LOCKERD_HTTP too, and listens on all addresses then
		}
		host, port, _ := clientconfig.SplitHostPort(addr)
		if port = cmp.Or(port, defaultPort); host == "" || strings.ContainsAny(addr, "/@") || !clientconfig.IsPort(port) || clientconfig.CheckServer(addr) != nil {
			return nil, false, fmt.Errorf("the HTTP address %q must be HOST or HOST:PORT; put commas between addresses", word)
		}
		addrs = append(addrs, net.JoinHostPort(host, port))
	}
	return addrs, https, nil
}

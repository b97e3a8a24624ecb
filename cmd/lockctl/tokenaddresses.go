package main

// This file chooses the addresses that a token file gives its bearer.

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/internal/settings/clientconfig"
)

// bearerAddresses are the servers and the HTTP ports, as the bearer of a token file reaches them.
type bearerAddresses struct {
	servers, http []string
	isHTTPUnknown bool // the configuration has HTTP addresses, but they tell nothing about those of the bearer
}

// addressesFor returns the given servers, or else the configured ones that another host can use, with their HTTP ports.
// If the given servers have other names, and all configured HTTP addresses have one port, the bearer gets that port under these names.
func addressesFor(given string, config clientconfig.Config) (a bearerAddresses, err error) {
	a.servers = slices.DeleteFunc(slices.Clone(config.Servers), isOnlyLocal)
	if given != "" {
		a.servers = clientconfig.SplitHosts(given)
	}
	switch {
	case len(a.servers) > 0:
	case given != "":
		return a, errors.New("--servers names no host")
	default:
		return a, errors.New("no server is configured that another host could reach: give --servers")
	}
	for _, s := range a.servers {
		if strings.HasPrefix(s, "/") || clientconfig.CheckServer(s) != nil {
			return a, fmt.Errorf("--servers has %q, which is neither a host nor host:port", s)
		}
	}

	hosts, _ := hostsAndPorts(a.servers)
	configured, _ := hostsAndPorts(config.Servers)
	isRenamed := slices.ContainsFunc(hosts, func(h string) bool { return !slices.Contains(configured, h) })
	_, ports := hostsAndPorts(config.HTTP)
	if isRenamed && len(ports) == 1 {
		for _, h := range hosts {
			a.http = append(a.http, net.JoinHostPort(h, ports[0]))
		}
		return a, nil
	}
	for _, address := range config.HTTP {
		if host, _ := splitAddress(address); slices.Contains(hosts, host) || !isRenamed && !isOnlyLocal(address) {
			a.http = append(a.http, address)
		}
	}
	a.isHTTPUnknown = len(a.http) == 0 && slices.ContainsFunc(ports, func(p string) bool { return p != defaultHTTPPort() })
	return a, nil
}

// lines returns the first lines of a token file.
func (a bearerAddresses) lines() string {
	return listLine("servers", a.servers) + listLine("http", a.http)
}

func defaultHTTPPort() string {
	_, port := splitAddress(admin.DefaultAddr)
	return port
}

// hostsAndPorts returns the different hosts of a list, and its different ports if it is a list of HTTP addresses.
func hostsAndPorts(list []string) (hosts, ports []string) {
	for _, address := range list {
		host, port := splitAddress(address)
		if !slices.Contains(hosts, host) {
			hosts = append(hosts, host)
		}
		ports = append(ports, cmp.Or(port, defaultHTTPPort()))
	}
	slices.Sort(ports)
	return hosts, slices.Compact(ports)
}

// splitAddress splits an address or a URL that the configuration has accepted.
func splitAddress(address string) (host, port string) {
	if _, rest, isURL := strings.Cut(address, "://"); isURL {
		address = strings.TrimSuffix(rest, "/")
	}
	host, port, _ = clientconfig.SplitHostPort(address)
	return host, port
}

// isOnlyLocal reports whether an address is a socket, or means the caller's own host.
func isOnlyLocal(address string) bool {
	host, _ := splitAddress(address)
	ip, _ := netip.ParseAddr(host)
	return strings.HasPrefix(address, "/") || host == "localhost" || ip.IsLoopback()
}

// listLine returns a line of TOML, or "" for an empty list.
func listLine(key string, list []string) string {
	if len(list) == 0 {
		return ""
	}
	var quoted []string
	for _, s := range list {
		quoted = append(quoted, strconv.Quote(s))
	}
	return fmt.Sprintf("%s = [%s]\n", key, strings.Join(quoted, ", "))
}

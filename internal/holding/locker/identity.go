package locker

import (
	"context"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/lockerd/lockerd/internal/host/account"
	"github.com/lockerd/lockerd/pidprobe"
)

// DefaultUser returns the owner that IPC::Locker uses by default: host_pid_USER. If USER is
// empty, the user's login name replaces it. Blanks in the name become underscores.
func DefaultUser(pid int) string {
	return FQDN() + "_" + strconv.Itoa(pid) + "_" + account.Word()
}

// FQDN returns this host's name as Perl's Net::Domain::hostfqdn finds it, so that Go and Perl
// clients use the same name for a host.
//
// FQDN takes the host name from the kernel. If this name has no dot, FQDN appends a domain. The first
// of these sources that applies decides which:
//
//  1. resolv.conf, if it names a domain. A domain without a dot, as in "search local", is not appended.
//  2. /etc/hosts, if it lists the host. If the host has no domain there, none is appended.
//  3. DNS. The query takes at most 1 s.
//
// The name is looked up once.
var FQDN = sync.OnceValue(func() string {
	host, err := os.Hostname()
	if err != nil || host == "" {
		return "localhost"
	}
	resolv, _ := os.ReadFile("/etc/resolv.conf")
	hosts, _ := os.ReadFile("/etc/hosts")
	return fqdn(strings.Trim(host, "."), resolv, hosts, func(name string) string {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		cname, err := net.DefaultResolver.LookupCNAME(ctx, name)
		if err != nil {
			return ""
		}
		return strings.TrimSuffix(cname, ".")
	})
})

// fqdn finds the name from the texts of resolv.conf and /etc/hosts. The function canonical
// asks the resolver for a host's canonical name.
func fqdn(host string, resolv, hosts []byte, canonical func(string) string) string {
	if strings.Contains(host, ".") {
		return host
	}
	domain := ""
	for line := range strings.Lines(string(resolv)) {
		f := strings.Fields(line)
		if len(f) >= 2 && (f[0] == "domain" || f[0] == "search") {
			domain = strings.Trim(f[1], ".") // "search ." stands for no domain
		}
	}
	switch {
	case strings.Contains(domain, "."):
		return host + "." + domain
	case domain != "":
		return host
	}
	listed := false
	for line := range strings.Lines(string(hosts)) {
		line, _, _ = strings.Cut(line, "#")
		f := strings.Fields(line)
		if len(f) < 2 || !slices.Contains(f[1:], host) {
			continue
		}
		listed = true
		for _, name := range f[1:] {
			if d := domainOf(name); d != "" && slices.Contains(f[1:], host+"."+d) {
				return host + "." + d
			}
		}
	}
	if !listed {
		if d := domainOf(canonical(host)); d != "" {
			return host + "." + d
		}
	}
	return host
}

// domainOf returns the part of a host name after the first dot.
func domainOf(name string) string {
	i := strings.IndexByte(name, '.')
	if i <= 0 {
		return ""
	}
	return name[i+1:]
}

// isDead reports whether it is certain that a process of this host has ended.
func isDead(pid int) bool {
	p, err := pidprobe.ParsePID(strconv.Itoa(pid))
	return err == nil && pidprobe.Check(pidprobe.Process{PID: p}) == pidprobe.Dead
}

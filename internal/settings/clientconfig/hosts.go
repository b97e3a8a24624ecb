package clientconfig

import (
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"unicode"
)

// CheckServer returns an error unless s is a host, a host with a port, or the path of a socket.
func CheckServer(s string) error {
	if strings.HasPrefix(s, "/") {
		return nil
	}
	if s != "" && len(SplitHosts(s)) == 0 {
		return fmt.Errorf("%q names no host", s)
	}
	host, _, err := SplitHostPort(s)
	if err != nil {
		return err
	}
	return checkHost(host)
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

// SplitHosts splits a list in the form of IPCLOCKER_HOST, which client.SplitHosts describes.
func SplitHosts(list string) []string {
	if strings.Contains(list, "/") {
		return splitColons(strings.TrimSpace(list))
	}
	var hosts []string
	for _, part := range splitWords(list) {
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
		if n := len(hosts); n > 0 && IsPort(h) && !strings.HasPrefix(hosts[n-1], "/") && !hasPort(hosts[n-1]) {
			hosts[n-1] += ":" + h
			continue
		}
		hosts = append(hosts, h)
	}
	return hosts
}

// IsPort reports whether s is a number from 1 to 65535.
func IsPort(s string) bool {
	n, err := strconv.ParseUint(s, 10, 16)
	return err == nil && n > 0
}

func hasPort(host string) bool {
	_, port, err := SplitHostPort(host)
	return err == nil && port != ""
}

// SplitHostPort splits an address of the form host, host:port, v6, [v6] or [v6]:port.
func SplitHostPort(s string) (host, port string, err error) {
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

func splitWords(list string) []string {
	return strings.FieldsFunc(list, func(r rune) bool { return r == ',' || unicode.IsSpace(r) })
}

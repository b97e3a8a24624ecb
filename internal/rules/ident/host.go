package ident

import "strings"

// LowerHost returns a host's name in lower case. It changes only ASCII letters, as DNS does (RFC
// 4343). It avoids strings.ToLower, whose result depends on the Unicode version. That version may
// differ between replicas.
func LowerHost(host string) string {
	if !strings.ContainsFunc(host, func(r rune) bool { return 'A' <= r && r <= 'Z' }) {
		return host
	}
	b := []byte(host)
	for i, c := range b {
		if 'A' <= c && c <= 'Z' {
			b[i] = c - 'A' + 'a'
		}
	}
	return string(b)
}

// SplitHost returns the first label of a name and its domain, in lower case. Names that are the
// same by [SameHost] have the same label, so the label can be the key of an index.
func SplitHost(host string) (label, domain string) {
	label, domain, _ = strings.Cut(LowerHost(host), ".")
	return label, domain
}

// SameHost reports whether two names mean one host. Case does not count. Clients name their host with
// or without its domain, so "n1" is "n1.example.com". But "n1.a.example" is not "n1.b.example".
func SameHost(a, b string) bool {
	if a == "" || b == "" {
		return false
	}
	labelA, domainA, qualifiedA := strings.Cut(LowerHost(a), ".")
	labelB, domainB, qualifiedB := strings.Cut(LowerHost(b), ".")
	return labelA == labelB && (domainA == domainB || !qualifiedA || !qualifiedB)
}

// MeansHost is [SameHost] for a name that a user has typed, which may end with a dot.
func MeansHost(typed, host string) bool { return SameHost(strings.TrimSuffix(typed, "."), host) }

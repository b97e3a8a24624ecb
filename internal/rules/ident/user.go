package ident

import "strings"

// UserOf returns USER for an owner of the form HOST_PID_USER, and otherwise the whole owner.
func UserOf(owner string) string {
	_, rest, more := strings.Cut(owner, "_")
	for more {
		var part string
		if part, rest, more = strings.Cut(rest, "_"); more && part != "" && strings.TrimLeft(part, "0123456789") == "" {
			return rest
		}
	}
	return owner
}

package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/transport"
)

// pattern is an argument that means one lock, or with * at its end all locks that begin with a prefix.
// The value of an option --lock is always one name.
type pattern struct {
	text     string // without the final *, and encoded as in the HTTP API
	isPrefix bool
}

func parsePattern(arg string) pattern {
	text, isPrefix := strings.CutSuffix(arg, "*")
	return pattern{transport.ToUTF8(text), isPrefix}
}

// query returns the pattern as the fields Lock and Prefix of a query.
func (n pattern) query() (lock, prefix string) {
	if n.isPrefix {
		return "", n.text
	}
	return n.text, ""
}

// matches takes a name as the HTTP API sends it.
func (n pattern) matches(name string) bool {
	return name == n.text || n.isPrefix && strings.HasPrefix(name, n.text)
}

// innerStar is the hint for a pattern such as a*b, in which the * is a part of the name.
const innerStar = "* can only stand at the end: give the part before it as a prefix"

func (n pattern) hasInnerStar() bool { return strings.Contains(n.text, "*") }

// noteInnerStar explains an empty answer.
func (p *program) noteInnerStar(n pattern) {
	if n.hasInnerStar() {
		fmt.Fprintf(p.errs, "lockctl: no name contains %s; as a wildcard, %s\n", plain(n.text), innerStar)
	}
}

// noPrefix returns "", or what a command that takes only names says about an argument with a *. A name
// may contain a *, so the command first looks for a lock with exactly that name.
func noPrefix(command string, args ...string) string {
	i := slices.IndexFunc(args, func(arg string) bool { return strings.Contains(arg, "*") })
	if i < 0 {
		return ""
	}
	prefix, _, _ := strings.Cut(transport.ToUTF8(args[i]), "*")
	instead := "lockctl locks " + explain.Argument(prefix+"*") + " lists the names"
	switch {
	case command == "runs":
		instead = "use lockctl history " + explain.Argument(prefix+"*")
	case (command == "break" || command == "cancel") && prefix != "":
		instead = "use --prefix=" + strings.TrimPrefix(explain.Argument(prefix), "-- ")
	}
	return fmt.Sprintf("%s takes no prefix, so %s means a lock with exactly this name; %s", command, plain(transport.ToUTF8(args[i])), instead)
}

// noteNoPrefix is for a command that cannot tell whether the user has meant a name.
func (p *program) noteNoPrefix(command string, args ...string) {
	if note := noPrefix(command, args...); note != "" {
		fmt.Fprintln(p.errs, "lockctl:", note)
	}
}

// starHint ends the message about a --prefix that chose nothing. Other commands want a * after a prefix.
func starHint(prefix string) string {
	if !strings.HasSuffix(prefix, "*") {
		return ""
	}
	return "; --prefix takes a * as a part of the name, so leave it out"
}

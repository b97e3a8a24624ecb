// Package tomlfile decodes configuration files with bounded memory.
//
// The TOML library stores the whole path of every key, and recurses into every bracket. A small file with
// deep or long keys would take gigabytes. So this package measures the keys before the library sees them.
package tomlfile

import (
	"fmt"
	"strings"

	"github.com/BurntSushi/toml"
)

const (
	maxDepth = 8   // open brackets, and the dots of the keys that lead to them
	maxKey   = 128 // bytes
)

// Decode is toml.Decode. It returns a toml.ParseError if the text exceeds a limit.
func Decode(text string, v any) (toml.MetaData, error) {
	at, problem := measure(text)
	if problem != "" {
		return toml.MetaData{}, toml.ParseError{Message: problem, Position: toml.Position{Line: 1 + strings.Count(text[:at], "\n")}}
	}
	return toml.Decode(text, v)
}

// measure returns the first excess and its offset, or "". It leaves wrong syntax to the library.
func measure(text string) (at int, problem string) {
	var (
		open       = []int{0} // the depth at the top, and inside each open bracket
		depth      int
		dots, size int  // of the present key or value
		assigned   bool // after "=", a bracket begins a list, and before it the name of a table
	)
	for ; at < len(text); at++ {
		c := text[at]
		if c == '=' || c == ']' && !assigned {
			if size > maxKey {
				return at, fmt.Sprintf("a key is longer than %d bytes", maxKey)
			}
			depth += dots
		}
		if depth > maxDepth {
			return at, fmt.Sprintf("keys or lists are nested more than %d deep", maxDepth)
		}
		switch c {
		case ' ', '\t':
			continue
		case '#':
			comment, _, _ := strings.Cut(text[at+1:], "\n")
			at += len(comment)
			continue
		case '"', '\'':
			n := stringLength(text[at:])
			at, size = at+n-1, size+n
			continue
		case '.':
			dots++
			fallthrough
		default:
			size++
			continue
		case '=':
			assigned = true
		case '[', '{':
			depth++
			open = append(open, depth)
		case ']', '}':
			open = open[:max(1, len(open)-1)]
			fallthrough
		case ',', '\n':
			depth = open[len(open)-1]
			assigned = assigned && len(open) > 1
		}
		dots, size = 0, 0
	}
	return 0, ""
}

// stringLength returns the length of the string at the start of text, with its quotes.
func stringLength(text string) int {
	quote := text[:1]
	if long := strings.Repeat(quote, 3); strings.HasPrefix(text, long) {
		quote = long
	}
	for i := len(quote); i < len(text); i++ {
		switch {
		case text[i] == '\\' && quote[0] == '"':
			i++
		case !strings.HasPrefix(text[i:], quote):
		case len(quote) == 1:
			return i + 1
		default: // the content of a multi-line string may end with quotes
			return len(text) - len(strings.TrimLeft(text[i:], quote))
		}
	}
	return len(text)
}

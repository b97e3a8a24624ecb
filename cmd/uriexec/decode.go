package main

import (
	"fmt"
	"strconv"
	"strings"
)

// decode turns each + into a space and each %HH into its byte. It does not decode the result
// again. Other percent signs stay.
func decode(s string) string {
	b := make([]byte, 0, len(s))
	for i := 0; i < len(s); i++ {
		c := s[i]
		switch {
		case c == '+':
			c = ' '
		case c == '%' && i+2 < len(s):
			if n, err := strconv.ParseUint(s[i+1:i+3], 16, 8); err == nil {
				c = byte(n)
				i += 2
			}
		}
		b = append(b, c)
	}
	return string(b)
}

// show decodes a text for --show. If the result contains a nested uriexec, show decodes the text
// after that word once more, and so on. Level N begins with "{N{". It ends with "}N" if it is the
// innermost level, and otherwise with "}N}".
func show(s string) string {
	var b strings.Builder
	level := 1
	for ; ; level++ {
		s = decode(s)
		outer, inner, nested := cutUriexec(s)
		if !nested {
			break
		}
		fmt.Fprintf(&b, "{%d{ %s ", level, outer)
		s = inner
	}
	fmt.Fprintf(&b, "{%d{ %s }%d ", level, s, level)
	for level--; level > 0; level-- {
		fmt.Fprintf(&b, " }%d} ", level)
	}
	return b.String()
}

// cutUriexec looks for the first "uriexec" that is a whole word with a blank after it, and
// splits s after this blank.
func cutUriexec(s string) (outer, inner string, found bool) {
	const word = "uriexec"
	for from := 0; ; {
		i := strings.Index(s[from:], word)
		if i < 0 {
			return "", "", false
		}
		i += from
		end := i + len(word)
		if (i == 0 || !isWordByte(s[i-1])) && end < len(s) && isBlank(s[end]) {
			return s[:end+1], s[end+1:], true
		}
		from = end
	}
}

func isWordByte(c byte) bool {
	return c == '_' || '0' <= c && c <= '9' || 'a' <= c|0x20 && c|0x20 <= 'z'
}

func isBlank(c byte) bool { return c == ' ' || '\t' <= c && c <= '\r' }

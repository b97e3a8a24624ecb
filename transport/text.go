package transport

import (
	"fmt"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Printable makes untrusted text safe for a terminal and a log. It turns the text into a quoted Go
// string if the text has bytes that are not UTF-8, or characters that are not printable. These
// include control characters (C1 too) and directional characters. All other text stays as it is.
func Printable(s string) string {
	if utf8.ValidString(s) && !strings.ContainsFunc(s, func(r rune) bool { return !unicode.IsPrint(r) }) {
		return s
	}
	return strconv.Quote(s)
}

// maxExcerpt is the number of bytes that [Excerpt] shows of a text.
const maxExcerpt = 100

// Excerpt is like [Printable], for logs and errors. If the text is long, Excerpt returns only
// its beginning and its length.
func Excerpt(s string) string {
	if len(s) <= maxExcerpt {
		return Printable(s)
	}
	end := maxExcerpt
	for end > maxExcerpt-utf8.UTFMax && !utf8.RuneStart(s[end]) {
		end--
	}
	return fmt.Sprintf("%s... (%d bytes)", Printable(s[:end]), len(s))
}

// ExcerptList is [Excerpt] for a list of names.
func ExcerptList(names []string) string { return Excerpt(strings.Join(names, " ")) }

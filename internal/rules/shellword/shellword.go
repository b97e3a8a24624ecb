// Package shellword quotes words for a shell. [Last] is for the commands in advice: its result is safe to print, and a shell reads it as the name.
package shellword

import (
	"fmt"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/lockerd/lockerd/internal/rules/jsonname"
)

// Last quotes a name, which may be in the form of [jsonname.Encode], as the last word of a command.
func Last(name string) string {
	word := jsonname.Decode(name)
	plain, _ := regexp.MatchString(`^[\w./:@+-]+$`, word)
	switch {
	case !utf8.ValidString(word) || strings.ContainsFunc(word, func(r rune) bool { return !unicode.IsPrint(r) }):
		word = byPrintf(word)
	case !plain:
		word = "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
	}
	if strings.HasPrefix(name, "-") {
		word = "-- " + word
	}
	return word
}

// byPrintf spells a word in ASCII. The form $'...' would be shorter, but dash lacks it.
func byPrintf(word string) string {
	var format strings.Builder
	for i, c := range []byte(word) {
		isSpecial := strings.IndexByte(`'"\%!`, c) >= 0 || i == 0 && c == '-'
		if isSpecial || c < ' ' || c > '~' {
			fmt.Fprintf(&format, `\%03o`, c)
		} else {
			format.WriteByte(c)
		}
	}
	return `"$(printf '` + format.String() + `')"`
}

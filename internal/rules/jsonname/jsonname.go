// Package jsonname encodes names for JSON. Names can contain any bytes.
//
// Users choose the encoding of the names of locks, owners and files. JSON can carry only UTF-8,
// and encoding/json replaces all other bytes. So in JSON, each byte that is not UTF-8 becomes one
// of the 128 private-use characters from U+EF80 on: the byte 0xE9 becomes U+EFE9. These are valid
// UTF-8, so JSON carries them unchanged.
package jsonname

import (
	"strings"
	"unicode/utf8"
)

const (
	firstByteRune = 0xEF80
	lastByteRune  = 0xEFFF
)

// Encode returns a name in a form that JSON can carry. A name in UTF-8 stays as it is, unless it
// contains a character from U+EF80 to U+EFFF. [Decode] turns the result back into the same name,
// for every name.
func Encode(name string) string {
	// In UTF-8, U+EF80 to U+EFFF begin with one of these two pairs of bytes. If a name already has
	// such a character, that character is encoded byte by byte too, or else two names could get the
	// same encoding.
	if utf8.ValidString(name) && !strings.Contains(name, "\xee\xbe") && !strings.Contains(name, "\xee\xbf") {
		return name
	}
	var b strings.Builder
	for i := 0; i < len(name); {
		r, size := utf8.DecodeRuneInString(name[i:])
		if r == utf8.RuneError && size == 1 || r >= firstByteRune && r <= lastByteRune {
			for _, c := range []byte(name[i : i+size]) {
				b.WriteRune(firstByteRune - 0x80 + rune(c))
			}
		} else {
			b.WriteString(name[i : i+size])
		}
		i += size
	}
	return b.String()
}

// Decode returns the name from which [Encode] made the text.
func Decode(text string) string {
	isByte := func(r rune) bool { return r >= firstByteRune && r <= lastByteRune }
	if !strings.ContainsFunc(text, isByte) {
		return text
	}
	var b strings.Builder
	for _, r := range text {
		if isByte(r) {
			b.WriteByte(byte(r))
		} else {
			b.WriteRune(r)
		}
	}
	return b.String()
}

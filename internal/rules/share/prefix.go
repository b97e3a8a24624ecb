package share

import (
	"slices"
	"strings"
)

// maxPrefix is the length of the longest result of Prefix, in bytes.
const maxPrefix = 64

// Prefix returns the text with which three quarters of the names begin, or "". It sorts the names.
func Prefix(names []string) (prefix string) {
	slices.Sort(names)
	most := len(names) - len(names)/4
	whole := false
	for i := 0; most > 0 && i+most <= len(names); i++ {
		first, last, n := names[i], names[i+most-1], 0
		for n < min(len(first), len(last), maxPrefix) && first[n] == last[n] {
			n++
		}
		if n > len(prefix) {
			prefix, whole = first[:n], n == len(last)
		}
	}
	if whole {
		return prefix
	}
	return strings.TrimRight(prefix, "0123456789") // the numbers of a loop share their first digits by chance
}

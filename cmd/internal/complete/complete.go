// Package complete collects the names that a shell offers at the Tab key.
//
// Invariant: an offered name needs no quotes in any shell. Every user of a cluster can choose names,
// and cobra's script for bash inserts the common start of several names unquoted, and evaluates the
// line at the next Tab.
package complete

import (
	"context"
	"slices"
	"strings"
	"time"
	"unicode"
)

// Patience is how long a user waits for a cluster that does not answer. Only tests change it.
var Patience = time.Second

// A Source returns names, or none if it fails. It must return soon after ctx has ended.
type Source func(ctx context.Context) []string

// Names asks all sources at once, and returns the sorted names that begin with prefix. When ctx ends,
// Names returns the names that have arrived.
func Names(ctx context.Context, prefix string, sources ...Source) []string {
	answers := make(chan []string, len(sources))
	for _, source := range sources {
		go func() { answers <- source(ctx) }()
	}
	var names []string
	for range sources {
		select {
		case more := <-answers:
			names = append(names, more...)
		case <-ctx.Done():
		}
	}
	names = slices.DeleteFunc(names, func(name string) bool { return !strings.HasPrefix(name, prefix) || !isPlain(name) })
	slices.Sort(names)
	return slices.Compact(names)
}

// isPlain reports whether shells and parsers of options read a name as one ordinary word.
func isPlain(name string) bool {
	marks := "_./"
	for _, r := range name {
		if !unicode.In(r, unicode.Letter, unicode.Mark, unicode.Digit) && !strings.ContainsRune(marks, r) {
			return false
		}
		marks = "_./-+:,=@%" // after the first character
	}
	return name != ""
}

// SplitList divides a partly typed list into its finished part and its last item.
func SplitList(word string, separator byte) (finished, last string) {
	i := strings.LastIndexByte(word, separator) + 1
	return word[:i], word[i:]
}

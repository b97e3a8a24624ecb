// Package suggest finds the word that a user meant to type.
package suggest

import (
	"errors"
	"fmt"
	"strings"
)

// Hint returns "; did you mean WORD?", for the end of a message. WORD is the known word that is
// closest to the typed word. If no word is close, Hint returns "". The known words must be safe to
// print.
func Hint(typed string, known []string) string {
	// Allow one typing error if the typed word has 2 to 4 bytes, and two if it is longer. limit is
	// one more than the allowed number: a known word matches if its distance is below limit.
	best, limit := "", 1+min(2, (len(strings.TrimLeft(typed, "-"))+1)/3)
	for _, word := range known {
		if n := len(word) - len(typed); n > -limit && n < limit {
			if d := distance(strings.ToLower(typed), strings.ToLower(word)); d < limit {
				best, limit = word, d
			}
		}
	}
	if best == "" {
		return ""
	}
	return "; did you mean " + best + "?"
}

// hinted is an error whose text ends in a [Hint].
type hinted struct{ error }

func (h hinted) Unwrap() error { return h.error }

// Add appends the [Hint] to an error, if there is one.
func Add(err error, typed string, known []string) error {
	hint := Hint(typed, known)
	if hint == "" {
		return err
	}
	return hinted{fmt.Errorf("%w%s", err, hint)}
}

// Or appends general advice to an error, unless [Add] has given it a hint.
func Or(err error, advice string) error {
	if errors.As(err, new(hinted)) {
		return err
	}
	return fmt.Errorf("%w%s", err, advice)
}

// distance counts the typing errors between two words: a byte is added, left out, replaced, or
// swapped with the next one (the optimal string alignment distance).
func distance(a, b string) int {
	before, last, row := make([]int, len(b)+1), make([]int, len(b)+1), make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		before, last, row = last, row, before
		row[0] = i + 1
		for j := range len(b) {
			row[j+1] = min(last[j+1], row[j], last[j]) + 1
			if a[i] == b[j] {
				row[j+1] = min(row[j+1], last[j])
			} else if i > 0 && j > 0 && a[i] == b[j-1] && a[i-1] == b[j] {
				row[j+1] = min(row[j+1], before[j-1]+1)
			}
		}
	}
	return row[len(b)]
}

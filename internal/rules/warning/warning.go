// Package warning has the kinds of a holder's warning. Programs decide by the kind, and people read the text.
package warning

import "strings"

// The kinds. They are stored in the lock table, and sent over the wire.
const (
	Other   = "other"   // somebody should look at the job
	Unsaved = "unsaved" // likewise, because its latest checkpoint has failed
	Caveat  = "caveat"  // the job is healthy, and nobody has to act
)

// MaxKind is the largest size of a kind, in bytes. An unknown kind counts as Other.
const MaxKind = 32

// Before format 10, a warning has no kind, and these beginnings of its text stand for one. They must never change.
const (
	UnsavedText    = "checkpoints fail"
	CaveatText     = "if the host dies, the job can continue only if "
	LateWritesText = "late writes to " // a caveat too
)

// KindOf returns the kind of a warning, which may have come without one. It is "" if there is no warning.
func KindOf(stated, text string) string {
	switch {
	case text == "":
		return ""
	case stated != "":
		return stated
	case strings.HasPrefix(text, UnsavedText):
		return Unsaved
	case strings.HasPrefix(text, CaveatText), strings.HasPrefix(text, LateWritesText):
		return Caveat
	}
	return Other
}

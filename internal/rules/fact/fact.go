// Package fact has what programs must know of a hold: what keeps it, what pins it, and where its job writes.
// Each fact travels beside a text. Programs decide by the fact, and people read the text.
//
// Holds from format 12 and earlier have only the texts. [Facts.OrTexts] translates those.
package fact

// MaxKind is the largest size of a [Kept] or a [Pin], in bytes. Their words are stored in the lock table, and
// sent over the wire.
const MaxKind = 32

// Kept says what keeps a hold apart from its command. An unknown word counts as KeptLeftovers.
type Kept string

// The values of Kept.
const (
	KeptLeftovers Kept = "leftovers" // processes that the command has left behind
	KeptCutShort  Kept = "cut_short" // likewise, and the command was killed or cancelled, or has left them unasked
	KeptKilled    Kept = "killed"    // KeptCutShort after a kill or a cancel; only a note has it, and it cancels the waiting steps
	KeptIntended  Kept = "intended"  // processes that go on with the job after the success of its command
	KeptChild     Kept = "child"     // a child of a program that has left its hold
	KeptOutside   Kept = "outside"   // work outside the job's processes, such as a container
	KeptWrites    Kept = "writes"    // writes that a file server has not confirmed
)

// BySurvivors reports whether processes of the job have outlived its command.
func (k Kept) BySurvivors() bool {
	return k != "" && k != KeptChild && k != KeptOutside && k != KeptWrites
}

// Pin says why a hold does not fail over. An unknown word counts as PinProcess.
type Pin string

// The values of Pin.
const (
	PinProcess Pin = "process" // no pause stops a process of the job, or its work
	PinWrites  Pin = "writes"  // the job writes to a network file system
)

// Facts are the facts of one hold. A field is zero if it does not apply, or if nobody has stated it.
type Facts struct {
	Kept   Kept   `json:",omitempty"`
	Pin    Pin    `json:",omitempty"`
	Writes Writes `json:",omitzero"`
}

// PinPath returns the place of the writes that pin the hold. It is "" for any other hold.
func (f Facts) PinPath() string {
	switch {
	case f.Pin != PinWrites:
		return ""
	case f.Writes.Path == "":
		return UnknownPath
	}
	return f.Writes.Path
}

// UnknownPath stands in messages for a path that is unknown or private.
const UnknownPath = "a network file system"

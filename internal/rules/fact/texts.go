package fact

import (
	"cmp"
	"strings"

	"github.com/lockerd/lockerd/internal/rules/warning"
)

// Up to format 12, these words stand for facts, so they must never change: stored holds still have them.
const (
	ChildText        = "a child or daemon of its program"            // is Texts.KeptBy
	KeptByWritesText = "writes that a file server has not confirmed" // begins Texts.KeptBy
	WithCommandText  = "its command and "                            // likewise
	WritesPinText    = "writes to "                                  // begins Texts.PinnedBy, and a path follows

	filesText = " keep the lock after a kill (file system "
)

// FilesText returns the end of Texts.Warning that stands for [WritesNamed].
func FilesText(w Writes) string {
	const maxPath = 200 // leaves room for the devices
	if len(w.Path) > maxPath {
		w.Path = strings.ToValidUTF8(w.Path[:maxPath], "") + "..."
	}
	return warning.LateWritesText + w.Path + filesText + cmp.Or(strings.Join(w.Devices(), " "), "?") + ")"
}

// Texts are what people read of a hold.
type Texts struct{ KeptBy, PinnedBy, Warning string }

// OrTexts completes the stated facts f from the texts of an earlier release. A text never overrules a stated fact.
func (f Facts) OrTexts(t Texts) Facts {
	f.Kept = cmp.Or(f.Kept, keptOf(t.KeptBy))
	pin, path := pinOf(t.PinnedBy)
	f.Pin = cmp.Or(f.Pin, pin)
	if f.Writes.Kind == "" {
		f.Writes = writesOf(t.Warning)
	}
	if f.Pin != PinWrites {
		return f
	}
	if !f.Writes.KeepLock() { // a pin can also arrive before its mounts
		f.Writes = Writes{Kind: WritesSeen, Incomplete: true}
	}
	f.Writes.Path = cmp.Or(f.Writes.Path, path)
	return f
}

func keptOf(text string) Kept {
	switch {
	case text == "":
		return ""
	case text == ChildText:
		return KeptChild
	case strings.HasPrefix(text, KeptByWritesText):
		return KeptWrites
	case strings.HasPrefix(text, WithCommandText):
		return KeptOutside
	}
	return KeptLeftovers
}

func pinOf(text string) (_ Pin, path string) {
	switch path, byWrites := strings.CutPrefix(text, WritesPinText); {
	case byWrites:
		return PinWrites, path
	case text != "":
		return PinProcess, ""
	}
	return "", ""
}

func writesOf(text string) Writes {
	i := strings.LastIndex(text, filesText)
	switch {
	case i < 0 && strings.Contains(text, warning.LateWritesText):
		return Writes{Kind: WritesRisked}
	case i < 0:
		return Writes{}
	}
	w := Writes{Kind: WritesNamed}
	list, complete := strings.CutSuffix(text[i+len(filesText):], ")")
	for device := range strings.SplitSeq(list, " ") {
		w.Mounts = append(w.Mounts, Mount{Device: device})
	}
	if !complete || w.Check() != nil {
		return Writes{Kind: WritesNamed, Incomplete: true}
	}
	return w
}

package fsm

import (
	"cmp"

	"github.com/lockerd/lockerd/internal/rules/fact"
)

// formatFacts is the first format with KeptBy.Kind, Renew.PinKind and NoteWarning.Writes.
const formatFacts = 13

// Facts says what keeps the hold, what pins it, and where its job writes. Decide by these, and never by
// [Hold.KeptBy], [Hold.PinnedBy] or [Hold.Warning]. The facts affect no grant of the table.
func (h *Hold) Facts() fact.Facts {
	f := h.stated()
	switch {
	case h.Stranded():
		f.Kept = fact.KeptOutside
	case h.Detail != nil && h.Detail.Child:
		f.Kept = fact.KeptChild
	}
	if h.outlivesHolder() {
		f.Writes = fact.Writes{}
	}
	return f.OrTexts(fact.Texts{KeptBy: h.KeptBy(), PinnedBy: h.PinnedBy(), Warning: h.Warning()})
}

func (h *Hold) stated() fact.Facts {
	if h.trouble == nil || h.trouble.stated == nil {
		return fact.Facts{}
	}
	return *h.trouble.stated
}

// setStated is for a Hold that is not in the table yet, like the other setters.
func (h *Hold) setStated(f fact.Facts) {
	t := h.troubles()
	t.stated = factsOrNil(f)
	h.setTrouble(t)
}

func factsOrNil(f fact.Facts) *fact.Facts {
	if f.Kept == "" && f.Pin == "" && f.Writes.Kind == "" {
		return nil
	}
	return new(f)
}

// setKept sets what keeps the hold. An empty text removes the kind too.
func (h *Hold) setKept(kind fact.Kept, text string) {
	h.setKeptBy(text)
	if text == "" {
		kind = ""
	}
	if f := h.stated(); f.Kept != kind {
		f.Kept = kind
		h.setStated(f)
	}
}

func (h *Hold) setPinKind(kind fact.Pin) {
	if f := h.stated(); f.Pin != kind {
		f.Pin = kind
		h.setStated(f)
	}
}

func (h *Hold) addWrites(w fact.Writes) {
	f := h.stated()
	f.Writes = f.Writes.With(w)
	h.setStated(f)
}

// withoutFacts drops the fields that need formatFacts. The command's text then stands for them.
func withoutFacts(c Command) Command {
	switch v := c.(type) {
	case KeptBy:
		v.Kind = ""
		return v
	case NoteWarning:
		v.Writes = nil
		return v
	case Renew:
		if v.PinKind != "" { // most renewals need no copy
			v.PinKind = ""
			return v
		}
	}
	return c
}

// kindFields are the fields of kindKeptByKind.
func (c *KeptBy) kindFields(f *fields) {
	c.fields(f)
	f.text((*string)(&c.Kind), fact.MaxKind, "kind of processes")
	if f.reads && c.Kind == "" {
		f.r.fail("a list of processes without its kind")
	}
}

// writesFields are the fields of kindNoteWarningWrites.
func (c *NoteWarning) writesFields(f *fields) {
	c.fields(f)
	f.text(&c.Kind, maxWarningKind, "kind of warning")
	if f.reads {
		c.Writes = new(fact.Writes)
	}
	fieldsOfWrites(c.Writes, f)
}

func fieldsOfWrites(w *fact.Writes, f *fields) {
	f.text((*string)(&w.Kind), fact.MaxKind, "kind of writes")
	f.text(&w.Path, fact.MaxPath, "path")
	listField(f, &w.Mounts, fact.MaxMounts, 2, "mounts", func(m *fact.Mount) {
		f.text(&m.Device, fact.MaxDevice, "device")
		f.text(&m.Source, fact.MaxSource, "source of a mount")
	})
	f.flag(&w.Incomplete)
}

func checkWrites(w *fact.Writes) error {
	if w == nil {
		return nil
	}
	return cmp.Or(w.Check(), checkText("path", w.Path, fact.MaxPath))
}

func (t *tags) writes(tag byte, v *fact.Writes) {
	write, read := t.begin(tag, v.Kind != "")
	if write {
		t.written = appendFields(t.written, *v, fieldsOfWrites)
	} else if read {
		*v = readFields(&t.r, fieldsOfWrites)
	}
}

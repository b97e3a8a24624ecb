package fsm

import "github.com/lockerd/lockerd/internal/rules/fact"

// trouble has the fields of a hold that are zero while its job is well. A Hold points to them, which
// saves a tenth of its memory. The setters are for a Hold that is not in the table yet.
type trouble struct {
	orphaned *Millis
	keptBy   string
	due      Millis
	pinnedBy string
	restDue  Millis      // when StandingCutShort begins; 0 unless the command was cut short; needs format 13
	stated   *fact.Facts // never changed in place; see [Hold.Facts]; needs format 13
	goneAt   Millis      // needs format 13

	attachSent uint64 // Renew.Sent of the latest attachment; most holds never leave their first connection
}

// Orphaned returns when the death of Process was reported, or nil: see [ProcessGone].Unwatched.
func (h *Hold) Orphaned() *Millis { return h.troubles().orphaned }

// KeptBy names the processes that keep the hold after its command has ended. It is only shown to people.
func (h *Hold) KeptBy() string { return h.troubles().keptBy }

// Due returns when ContactLate or ContactWanted ends, or else 0.
func (h *Hold) Due() Millis { return h.troubles().due }

// PinnedBy names the processes that pin the hold, if its holder has said so. It is only shown to people.
func (h *Hold) PinnedBy() string { return h.troubles().pinnedBy }

func (h *Hold) setOrphaned(at *Millis) {
	t := h.troubles()
	t.orphaned = at
	h.setTrouble(t)
}

func (h *Hold) setKeptBy(text string) {
	t := h.troubles()
	t.keptBy = text
	h.setTrouble(t)
}

func (h *Hold) setDue(at Millis) {
	t := h.troubles()
	t.due = at
	h.setTrouble(t)
}

func (h *Hold) setPin(p Pin, by string) { h.setPinOfKind(p, "", by) }

func (h *Hold) setPinOfKind(p Pin, kind fact.Pin, by string) {
	if !p.Pinned {
		kind, by = "", ""
	}
	h.Pin = p
	h.setPinKind(kind)
	t := h.troubles()
	t.pinnedBy = by
	h.setTrouble(t)
}

// forgetDeath clears Orphaned, KeptBy, KeptForChild, ReturnBy, GoneAt, Unsure and Stranded.
func (h *Hold) forgetDeath() {
	h.setOrphaned(nil)
	h.setKept("", "")
	h.forgetHangUp()
	h.setUnsure("")
	h.setStranded(false)
	h.setChild(false)
}

// sharesTrouble reports whether no setter has changed Orphaned, KeptBy, Due and their like since h was copied from old.
func (h *Hold) sharesTrouble(old *Hold) bool { return h.trouble == old.trouble }

// attachSent returns Renew.Sent of the latest attachment, or 0.
func (h *Hold) attachSent() uint64 { return h.troubles().attachSent }

// restDue returns when [StandingCutShort] begins, or 0 unless the command was cut short.
func (h *Hold) restDue() Millis { return h.troubles().restDue }

func (h *Hold) troubles() trouble {
	if h.trouble == nil {
		return trouble{}
	}
	return *h.trouble
}

func (h *Hold) setTrouble(t trouble) {
	switch t {
	case h.troubles(): // an unchanged pointer shows renew that nothing has changed
	case trouble{}:
		h.trouble = nil
	default:
		h.trouble = new(t)
	}
}

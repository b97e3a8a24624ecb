package fsm

import "github.com/lockerd/lockerd/fsm/schema"

// detailFlags has the fields of a Detail that ordinary jobs set. Job.Digest is 0.
type detailFlags struct {
	job                                 schema.Job
	tied, hadTies, impliedName, anchors bool
	proven, publicID                    bool
	exit                                schema.Exit
}

// shareDetail gives all holds the same Detail if it has only the same flags, because a Detail is larger than
// a Hold. Call it before anybody has seen h.
func (m *Machine) shareDetail(h *schema.Hold) {
	if h.Detail == nil || h.Detail.Job.Digest != 0 {
		return
	}
	flags := detailFlags{h.Detail.Job, h.Detail.Tied, h.Detail.HadTies, h.Detail.ImpliedName, h.Detail.Anchors, h.Detail.Proven(), h.Detail.PublicID(), h.Detail.Exit}
	known := m.flagDetails[flags]
	if known == h.Detail {
		return
	}
	rest := *h.Detail
	rest.Exit = schema.ExitUnknown
	rest.SetProof(false, false)
	rest.Job, rest.Tied, rest.HadTies, rest.ImpliedName, rest.Anchors = schema.Job{}, false, false, false, false
	switch {
	case !rest.IsZero():
	case known == nil:
		m.flagDetails[flags] = h.Detail
	default:
		h.Detail = known
	}
}

// sameTerms reports whether two requests have the same Terms, apart from their reasons.
func sameTerms(a, b schema.Terms) bool {
	a.Reason = b.Reason
	return a == b
}

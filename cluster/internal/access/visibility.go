package access

import (
	"slices"
	"strings"

	"github.com/lockerd/lockerd/fsm/schema"
)

// Visibility is what the lock rules let one caller list, with the longest prefix first. It lets a server apply the
// rules of an agent. It is nil if they hide nothing from the caller.
type Visibility []VisibilityRule

// VisibilityRule is the effect of one lock rule.
type VisibilityRule struct {
	Prefix string
	Hides  bool `json:",omitempty"`
}

// Visibility returns what the caller may list.
func (a *Control) Visibility(c Caller) Visibility {
	s := a.ruleEffects(c, list)
	if !slices.ContainsFunc(s, func(r VisibilityRule) bool { return r.Hides }) {
		return nil
	}
	return s
}

// ruleEffects returns the effect of each rule for an action on the caller.
func (a *Control) ruleEffects(c Caller, act action) (s Visibility) {
	for _, rule := range a.rules.Load()[act] {
		s = append(s, VisibilityRule{Prefix: rule.prefix, Hides: !rule.admits(c)})
	}
	return s
}

// Recoded returns a copy with all prefixes converted by f, because JSON carries only UTF-8.
func (s Visibility) Recoded(f func(string) string) (copied Visibility) {
	for _, r := range s {
		copied = append(copied, VisibilityRule{Prefix: f(r.Prefix), Hides: r.Hides})
	}
	return copied
}

// Sees is like [Control.Sees].
func (s Visibility) Sees(locks []string) bool {
	return len(s) == 0 || !slices.ContainsFunc(locks, s.hides)
}

func (s Visibility) hides(lock string) bool {
	i := slices.IndexFunc(s, func(r VisibilityRule) bool { return strings.HasPrefix(lock, r.Prefix) })
	return i >= 0 && s[i].Hides
}

// Visible returns the table without the holds, waiters, counts and pauses that the caller may not list.
func (s Visibility) Visible(t schema.Table) schema.Table {
	if s != nil {
		t.Holds = slices.DeleteFunc(slices.Clone(t.Holds), func(h *schema.Hold) bool { return !s.Sees(h.Locks) })
		t.Deadlocks = slices.DeleteFunc(slices.Clone(t.Deadlocks), func(d *schema.Cycle) bool { return !s.Sees(d.Locks) })
		t.Waits = slices.DeleteFunc(slices.Clone(t.Waits), func(w *schema.Wait) bool { return !s.Sees(w.Request.Locks) })
		t.Pools = slices.DeleteFunc(slices.Clone(t.Pools), func(p *schema.SetSlots) bool { return s.hides(p.Lock) })
		t.Pauses = slices.DeleteFunc(slices.Clone(t.Pauses), func(p schema.Paused) bool { return p.Scope != schema.ScopeHost && s.hides(p.Name) })
	}
	return t
}

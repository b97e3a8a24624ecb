package access

// This file tells in advance what a caller may change, so that the console offers exactly that.

import (
	"cmp"
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// Rights is what one caller may change. Like [Sight], it lets a server apply the rules of an agent.
// It only predicts: each request is checked when it comes.
type Rights struct {
	Operates bool // drain, pause, resume and forget
	Thaws    bool

	Dismisses    bool // the failures of User
	DismissesAll bool

	Breaks      bool
	Unbreakable Sight // hides the locks that a rule keeps the caller from breaking
	OnlyOwn     bool  // it may break only the holds of User

	User   string
	Proven bool
}

// Rights returns what the caller may change. It logs no refusal.
func (a *Control) Rights(c Caller) Rights {
	c.onlyAsks = true
	_, user, err := a.MayDismiss(c, "", "")
	r := Rights{
		Operates: c.IsAdmin(), Thaws: c.IsAdmin(), Dismisses: err == nil, DismissesAll: err == nil && user == "",
		Breaks: a.mayBreakAny(c, "") == nil, User: c.User, Proven: c.IsProven(),
	}
	if a.limitsBreaks(c) {
		r.Unbreakable, r.OnlyOwn = a.ruleEffects(c, breakLock), a.cfg.Break == "owner" && !c.isOperator()
		if !c.isOperator() { // the first match counts, so these decide only where no rule for breaks does
			r.Unbreakable = slices.Concat(r.Unbreakable, a.ruleEffects(c, take))
		}
	}
	return r
}

// MayBreak predicts the answer of [Control.MayBreak] for one hold.
func (r Rights) MayBreak(h *schema.Hold) bool {
	isOwn := r.isUser(cmp.Or(h.UserName(), UserOf(h.Owner))) && (r.Proven || !h.Details().Proven())
	return r.Breaks && r.Unbreakable.Sees(h.Locks) && (isOwn || !r.OnlyOwn)
}

// MayDismiss reports whether the caller may dismiss the failures of a user.
func (r Rights) MayDismiss(user string) bool { return r.DismissesAll || r.Dismisses && r.isUser(user) }

func (r Rights) isUser(user string) bool { return Caller{User: r.User}.is(user) }

// Recoded is like [Sight.Recoded].
func (r Rights) Recoded(f func(string) string) Rights {
	r.Unbreakable, r.User = r.Unbreakable.Recoded(f), f(r.User)
	return r
}

package access

// This file tells in advance what a caller may change, so that the console offers exactly that.

import (
	"cmp"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/fsm/schema"
)

// Rights is what one caller may change. Like [Visibility], it lets a server apply the rules of an agent.
// It only predicts: each request is checked when it comes.
type Rights struct {
	Operates  bool // it has each [Right], but not for Unbreakable locks
	Thaws     bool
	Dismisses bool // the failures of User

	Breaks      bool
	Unbreakable Visibility // hides the locks that a rule keeps the caller from breaking
	OnlyOwn     bool       // it may break only the holds of User

	User   string
	Proven bool
	Actor  string // see [Caller.Actor]
}

// Rights returns what the caller may change. It logs no refusal.
func (a *Control) Rights(c Caller) Rights {
	c.onlyAsks = true
	_, _, err := a.MayDismiss(c, "", schema.Selection{})
	r := Rights{
		Operates: a.Has(c, ToDrain()), Thaws: c.IsAdmin(), Dismisses: err == nil,
		Breaks: a.mayBreakAny(c, "") == nil, User: c.User, Proven: c.IsProven(), Actor: c.Actor(),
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

// MayOperate predicts [Control.Has] for a right that names these locks.
func (r Rights) MayOperate(locks ...string) bool { return r.Operates && r.Unbreakable.Sees(locks) }

// MayOperateBelow is like MayOperate, for all locks that begin with a prefix.
func (r Rights) MayOperateBelow(prefix string) bool {
	excludes := func(rule VisibilityRule) bool { return rule.Hides && strings.HasPrefix(rule.Prefix, prefix) }
	return r.MayOperate(prefix) && !slices.ContainsFunc(r.Unbreakable, excludes)
}

// MayDismiss reports whether the caller may dismiss the failures of a user under a lock.
func (r Rights) MayDismiss(lock, user string) bool {
	return r.MayOperate(lock) || r.Dismisses && r.isUser(user)
}

func (r Rights) isUser(user string) bool { return Caller{User: r.User}.is(user) }

// Recoded is like [Visibility.Recoded].
func (r Rights) Recoded(f func(string) string) Rights {
	r.Unbreakable, r.User, r.Actor = r.Unbreakable.Recoded(f), f(r.User), f(r.Actor)
	return r
}

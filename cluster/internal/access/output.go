package access

import "github.com/lockerd/lockerd/transport"

// ReadsOutputOf reports whether the caller is a run's user, or an administrator. If the run's user was proven,
// the caller's must be too.
func (c Caller) ReadsOutputOf(user string, proven bool) bool {
	return c.IsAdmin() || c.is(user) && (c.IsProven() || !proven)
}

// MayReadOutput is [Caller.ReadsOutputOf] with an error, which it also logs.
func (a *Control) MayReadOutput(c Caller, user string, proven bool) error {
	if c.ReadsOutputOf(user, proven) {
		return nil
	}
	const what, only = "read the output of a run", "only the user %s and administrators may read the output of this run"
	shown := transport.Excerpt(user)
	switch {
	case c.User == "" && !proven:
		return a.Refuse(c, Permission, what, only+", and the node cannot tell who you are: use a key or a token, or ask on a node's host", shown)
	case c.User == "", c.is(user):
		return a.Refuse(c, Permission, what, only+", and the node cannot tell who you are; "+howToProve, shown)
	}
	return a.Refuse(c, Permission, what, only+", and you are %s", shown, transport.Excerpt(c.User))
}

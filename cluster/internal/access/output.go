package access

import "github.com/lockerd/lockerd/transport"

// ReadsOutputOf reports whether the caller is a run's user, or an administrator.
func (c Caller) ReadsOutputOf(user string) bool { return c.IsAdmin() || c.is(user) }

// MayReadOutput is [Caller.ReadsOutputOf] with an error, which it also logs.
func (a *Control) MayReadOutput(c Caller, user string) error {
	if c.ReadsOutputOf(user) {
		return nil
	}
	const what, only = "read the output of a run", "only the user %s and administrators may read the output of this run"
	user = transport.Excerpt(user)
	if c.User == "" {
		return a.Refuse(c, Permission, what, only+", and the node cannot tell who you are: use a key or a token, or ask on a node's host", user)
	}
	return a.Refuse(c, Permission, what, only+", and you are %s", user, transport.Excerpt(c.User))
}

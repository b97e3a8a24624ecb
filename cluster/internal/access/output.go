package access

import "github.com/lockerd/lockerd/transport"

// ReadsOutputOf reports whether the caller is the user of a run's owner, or an administrator.
func (c Caller) ReadsOutputOf(owner string) bool { return c.IsAdmin() || c.owns(owner) }

// MayReadOutput is [Caller.ReadsOutputOf] with an error, which it also logs.
func (a *Control) MayReadOutput(c Caller, owner string) error {
	if c.ReadsOutputOf(owner) {
		return nil
	}
	const what, only = "read the output of a run", "only the user %s and administrators may read the output of this run"
	user := transport.Excerpt(UserOf(owner))
	if c.User == "" {
		return a.Refuse(c, Permission, what, only+", and the node cannot tell who you are: use a key or a token, or ask on a node's host", user)
	}
	return a.Refuse(c, Permission, what, only+", and you are %s", user, transport.Excerpt(c.User))
}

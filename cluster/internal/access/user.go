package access

import (
	"cmp"
	"strings"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/host/account"
	"github.com/lockerd/lockerd/transport"
)

// hasFixedName reports whether a token, a certificate or the kernel has named the caller's user.
func (c Caller) hasFixedName() bool { return c.named || c.Account != "" }

// IsProven reports whether the caller's user is more than the caller's own word.
func (c Caller) IsProven() bool { return c.master || c.issued || c.is(c.Account) }

// isRoot reports whether the caller has proven to be root.
func (c Caller) isRoot() bool { return c.IsProven() && (c.is("root") || c.login == "root") }

// howToProve ends the refusal of a name that is only stated.
const howToProve = "prove your name: ask the node of your own host, or use a token, or a certificate from your site's CA"

// Stating returns c with the login name from a request, which may be empty. It counts only if the name is not fixed.
//
// Without a fixed name, the node sees these names:
//   - $USER, for a client that has a key, and takes, breaks or cancels;
//   - the login name, for another command of lockctl with a key;
//   - the name from the owner in the request, for a client without a key.
func (c Caller) Stating(login string) Caller {
	if !c.hasFixedName() {
		c.login = login
	}
	return c
}

// UserFor returns the user of a hold that the caller takes for an owner: the proven one, or else the stated
// login name. The owner's text counts only for a client that states nothing else.
//
// The user is the first of these that exists:
//  1. The proven user of the request.
//  2. The login name that the client states. That name comes from getent passwd, and from $USER only if the uid has no entry.
//  3. The name that the client presents with its key.
//  4. The part USER of an owner of the form HOST_PID_USER, such as ann in w1_4711_ann.
//  5. The whole owner.
func (c Caller) UserFor(owner string) string {
	switch {
	case c.login != "":
		return c.login
	case c.hasFixedName(), c.tls && c.Role == keys.Client.String():
		return cmp.Or(account.AsWord(c.User), UserOf(owner))
	}
	return UserOf(owner)
}

// is reports whether the caller is this user.
func (c Caller) is(user string) bool {
	return user != "" && account.AsWord(user) == account.AsWord(c.User)
}

// owns reports whether a hold or a waiter is the caller's. A caller whose $USER is wrong states two names. It owns only
// the holds that have stated both, so that $USER still keeps people apart who share a login.
func (c Caller) owns(user, owner string) bool {
	lastPart := func(name string) string { return name[strings.LastIndexByte(name, '_')+1:] }
	statesBoth := c.login != "" && user == c.login && lastPart(owner) == lastPart(account.AsWord(c.User))
	return c.is(user) || statesBoth
}

// MayDismiss returns the caller with its name, and the user whose failures it may dismiss. With the right [ToDismiss],
// that is the user of the selection, where "" means all. A caller without credentials may claim a name where it could break a hold.
func (a *Control) MayDismiss(c Caller, claimed string, s schema.Selection) (_ Caller, user string, err error) {
	const what = "dismiss failures"
	wanted, right := s.User, ToDismiss(s.Lock, s.Prefix)
	if a.cfg.Break != "admin" {
		c = c.Claiming(claimed)
	}
	err = a.MayConnect(c, what)
	switch {
	case err != nil:
		return c, "", err
	case a.Has(c, right):
		return c, account.AsWord(wanted), nil
	case c.Role == keys.Reader:
		return c, "", a.Refuse(c, Permission, what, "a reader cannot dismiss failures: use a token with the role operator")
	case c.User == "":
		return c, "", a.Refuse(c, Permission, what, "the node cannot tell who you are: use a key or a token, or ask on a node's host")
	case wanted != "" && !c.is(wanted) && c.isOperator():
		return c, "", a.Require(c, right)
	case wanted != "" && !c.is(wanted):
		return c, "", a.Refuse(c, Permission, what, "only the user %s, operators and administrators may dismiss these failures, and you are %s",
			transport.Excerpt(wanted), transport.Excerpt(c.User))
	}
	return c, account.AsWord(c.User), nil
}

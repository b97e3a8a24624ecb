package fsm

import (
	"fmt"
	"slices"
)

// maxRevoked is the number of tokens that can be revoked. The table never forgets an id to make
// room, because that token would be valid again.
const maxRevoked = 65_536

// RevokeToken permanently adds the id of an access token (not a fence) to the list of revoked
// tokens. It is a command of the lock table only because the list must be replicated, and kept in
// snapshots. The result is Done, even if the token is already revoked. It is Refused if the list is
// full, or if the cluster's format is below [FormatTokens].
//
// A server that does not know FormatTokens stops when it reads this command. So a node must
// check [Machine.Format] before it proposes the command.
type RevokeToken struct{ ID uint64 }

func (RevokeToken) kind() byte { return kindRevokeToken }

// revokeToken keeps the ids sorted. It makes a new list, since snapshots share the old one.
func (m *Machine) revokeToken(c RevokeToken) Result {
	if m.format < FormatTokens {
		return refused(fmt.Sprintf("cannot revoke the token: the cluster uses format %d, and revoking needs format %d; upgrade all nodes first", m.format, FormatTokens))
	}
	i, found := slices.BinarySearch(m.revoked, c.ID)
	if found {
		return Result{}
	}
	if len(m.revoked) >= maxRevoked {
		return refused(fmt.Sprintf("cannot revoke the token: the list of revoked tokens is full (%d ids); rotate the key instead", maxRevoked))
	}
	m.revoked = slices.Concat(m.revoked[:i], []uint64{c.ID}, m.revoked[i:])
	return Result{}
}

// Revoked reports whether the token with this id is revoked.
func (m *Machine) Revoked(id uint64) bool {
	_, found := slices.BinarySearch(m.revoked, id)
	return found
}

func (r *reader) revoked(m *Machine) {
	if m.format < FormatTokens {
		return
	}
	m.revoked = make([]uint64, r.count(maxRevoked, 1, "revoked tokens"))
	for i := range m.revoked {
		m.revoked[i] = r.uvarint()
	}
}

func (m *Machine) checkRevoked() error {
	switch n := len(m.revoked); {
	case n > maxRevoked:
		return fmt.Errorf("I19: %d tokens are revoked; at most %d are allowed", n, maxRevoked)
	case n > 0 && m.format < FormatTokens:
		return fmt.Errorf("I19: tokens are revoked in a table of format %d", m.format)
	}
	for i := 1; i < len(m.revoked); i++ {
		if m.revoked[i] <= m.revoked[i-1] {
			return fmt.Errorf("I19: revoked token %d is repeated or out of order", m.revoked[i])
		}
	}
	return nil
}

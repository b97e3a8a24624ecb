package fsm

import (
	"fmt"
	"slices"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/schema"
)

// maxRevoked is the number of tokens that can be revoked. The table never forgets an id to make
// room, because that token would be valid again.
const maxRevoked = 65_536

// revokeToken keeps the ids sorted. It makes a new list, since snapshots share the old one.
func (m *Machine) revokeToken(c schema.RevokeToken) schema.Result {
	if m.format < schema.FormatTokens {
		return refused(fmt.Sprintf("cannot revoke the token: the cluster uses format %d, and revoking needs format %d; upgrade all nodes first", m.format, schema.FormatTokens))
	}
	i, found := slices.BinarySearch(m.revoked, c.ID)
	if found {
		return schema.Result{}
	}
	if len(m.revoked) >= maxRevoked {
		return refused(fmt.Sprintf("cannot revoke the token: the list of revoked tokens is full (%d ids); rotate the key instead", maxRevoked))
	}
	m.revoked = slices.Concat(m.revoked[:i], []uint64{c.ID}, m.revoked[i:])
	return schema.Result{}
}

// Revoked reports whether the token with this id is revoked.
func (m *View) Revoked(id uint64) bool {
	_, found := slices.BinarySearch(m.revoked, id)
	return found
}

func readRevoked(r *wire.Reader, m *Machine) {
	if m.format < schema.FormatTokens {
		return
	}
	m.revoked = make([]uint64, r.Count(maxRevoked, 1, "revoked tokens"))
	for i := range m.revoked {
		m.revoked[i] = r.Uvarint()
	}
}

func (m checker) checkRevoked() error {
	switch n := len(m.revoked); {
	case n > maxRevoked:
		return fmt.Errorf("I19: %d tokens are revoked; at most %d are allowed", n, maxRevoked)
	case n > 0 && m.format < schema.FormatTokens:
		return fmt.Errorf("I19: tokens are revoked in a table of format %d", m.format)
	}
	for i := 1; i < len(m.revoked); i++ {
		if m.revoked[i] <= m.revoked[i-1] {
			return fmt.Errorf("I19: revoked token %d is repeated or out of order", m.revoked[i])
		}
	}
	return nil
}

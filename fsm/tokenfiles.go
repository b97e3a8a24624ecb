package fsm

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/schema"
)

// expiredFileMemory is how many seconds an expired token file stays in the list at least.
const expiredFileMemory = 7 * 24 * 3600

func byTokenID(t schema.ListToken, id uint64) int { return cmp.Compare(t.ID, id) }

// listToken keeps the files sorted. It makes a new list, since snapshots share the old one.
func (m *Machine) listToken(c schema.ListToken) schema.Result {
	if m.format < schema.FormatTokenFiles {
		return refused(schema.ErrFormat.Error())
	}
	if old, listed := m.TokenFile(c.ID); listed {
		if old != c {
			return refused("another token file has this id")
		}
		return schema.Result{}
	}
	isStale := func(t schema.ListToken) bool { return t.Expires+expiredFileMemory < c.Issued }
	list := slices.DeleteFunc(append(make([]schema.ListToken, 0, len(m.tokenFiles)+1), m.tokenFiles...), isStale)
	if len(list) >= schema.MaxTokenFiles {
		return refused(fmt.Sprintf("the list of token files is full (%d); a file leaves it a week after its expiry", schema.MaxTokenFiles))
	}
	i, _ := slices.BinarySearchFunc(list, c.ID, byTokenID)
	m.tokenFiles = slices.Insert(list, i, c)
	return schema.Result{}
}

// TokenFiles returns the listed token files, sorted by id. The list never changes, and the caller must not change it.
func (m *View) TokenFiles() []schema.ListToken { return m.tokenFiles }

// TokenFile returns the element of [View.TokenFiles] with this id.
func (m *View) TokenFile(id uint64) (_ schema.ListToken, listed bool) {
	i, listed := slices.BinarySearchFunc(m.tokenFiles, id, byTokenID)
	if !listed {
		return schema.ListToken{}, false
	}
	return m.tokenFiles[i], true
}

func appendTokenFile(b []byte, t schema.ListToken) []byte {
	return wire.AppendFields(b, t, (*schema.ListToken).Fields)
}

func readTokenFiles(r *wire.Reader, m *Machine) {
	if m.format < schema.FormatTokenFiles {
		return
	}
	for range r.Count(schema.MaxTokenFiles, 6, "token files") {
		m.tokenFiles = append(m.tokenFiles, wire.ReadFields(r, (*schema.ListToken).Fields))
	}
}

func (m checker) checkTokenFiles() error {
	switch n := len(m.tokenFiles); {
	case n > schema.MaxTokenFiles:
		return fmt.Errorf("I19: %d token files are listed; at most %d are allowed", n, schema.MaxTokenFiles)
	case n > 0 && m.format < schema.FormatTokenFiles:
		return fmt.Errorf("I19: token files are listed in a table of format %d", m.format)
	}
	for i, t := range m.tokenFiles {
		if i > 0 && t.ID <= m.tokenFiles[i-1].ID {
			return fmt.Errorf("I19: token file %d is repeated or out of order", t.ID)
		}
		if err := schema.Validate(t); err != nil {
			return fmt.Errorf("I19: token file %d: %w", t.ID, err)
		}
	}
	return nil
}

package fsm

import "fmt"

// restoreFlawless is Restore, but refuses a table that breaks any rule.
func restoreFlawless(b []byte) (*Machine, error) {
	m, err := Restore(b)
	if err == nil && m.Flaw() != nil {
		return nil, fmt.Errorf("%w: %w", ErrCorrupt, m.Flaw())
	}
	return m, err
}

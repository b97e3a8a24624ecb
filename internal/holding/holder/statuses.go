package holder

// Statuses is a set of exit statuses. The zero value is empty.
type Statuses [8]uint32

// Add puts a status into the set.
func (s *Statuses) Add(status uint8) { s[status/32] |= 1 << (status % 32) }

// Has reports whether a status is in the set.
func (s Statuses) Has(status int) bool {
	return status >= 0 && status <= 255 && s[status/32]>>(status%32)&1 == 1
}

package wire

import "fmt"

// Brief quotes a name for a message, shortened if it is long.
func Brief(name string) string {
	if len(name) > 64 {
		name = name[:61] + "..."
	}
	return fmt.Sprintf("%q", name)
}

// CheckText allows spaces, since user names from other systems may contain them. It refuses
// control characters, since they would break the lines of the client protocol.
func CheckText(what, s string, bound int) error {
	if len(s) > bound {
		return fmt.Errorf("the %s is %d bytes long; at most %d are allowed", what, len(s), bound)
	}
	for i := range len(s) {
		if s[i] < ' ' || s[i] == 0x7f {
			return fmt.Errorf("the %s %s has control characters", what, Brief(s))
		}
	}
	return nil
}

package fsm

import "fmt"

// Note describes an administrator's action. It changes nothing in the table, and only appears in
// [Outcome].Notes, so that all servers can record it. It needs [FormatPools].
type Note struct {
	Action, By string
	Lock       string // the lock that the action is about, if any
	Prefix     bool   // the action is about all locks that begin with Lock
	Host, Text string
}

func (Note) kind() byte { return kindNote }

func (n *Note) texts() []*string { return []*string{&n.Action, &n.By, &n.Lock, &n.Host, &n.Text} }

// Shortened returns a valid note. It cuts each text to [MaxName] bytes.
func (n Note) Shortened() Note {
	for _, s := range n.texts() {
		*s = (*s)[:min(len(*s), MaxName)]
	}
	return n
}

func (n Note) validate() error {
	if n != n.Shortened() {
		return fmt.Errorf("a text of the note is longer than %d bytes", MaxName)
	}
	return nil
}

func (m *Machine) note(n Note) Result {
	m.notes = append(m.notes, n)
	return Result{}
}

package fsm

import (
	"encoding/hex"
	"fmt"
	"strings"

	"github.com/lockerd/lockerd/fsm/schema"
)

// replayer applies a log in text form.
type replayer struct{ table *Machine }

// step applies the line "entry HEX" or "snapshot HEX". It returns the digest of the table, and the encoded
// results and events.
func (r *replayer) step(line string) (string, error) {
	what, digits, _ := strings.Cut(line, " ")
	b, err := hex.DecodeString(digits)
	if err != nil {
		return "", err
	}
	if what == "snapshot" {
		r.table, err = Restore(b)
		if err != nil {
			return "", err
		}
		return fmt.Sprintf("%x,,", r.table.Digest()), nil
	}
	e, err := schema.DecodeEntry(b)
	if err != nil {
		return "", err
	}
	for i, p := range e.Proposals {
		if schema.Validate(p.Command) != nil { // a leader keeps these out of the log, so their refusals may change
			e.Proposals[i].Command = schema.Tick{}
		}
	}
	out := r.table.Apply(e)
	var results, events []byte
	for _, v := range out.Results {
		results = schema.AppendResult(results, v)
	}
	for _, v := range out.Events {
		events = schema.AppendEvent(events, v)
	}
	return fmt.Sprintf("%x,%x,%x", r.table.Digest(), results, events), nil
}

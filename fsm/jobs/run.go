package jobs

import "github.com/lockerd/lockerd/fsm/schema"

// Ago returns the time of the present entry minus span, on both clocks.
func (t Time) Ago(span schema.Millis) schema.Moment {
	return schema.Moment{Table: t.Now - min(t.Now, span), Unix: t.Unix - min(t.Unix, span)}
}

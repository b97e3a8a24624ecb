package simhost

import (
	"fmt"

	"github.com/lockerd/lockerd/fsm/schema"
)

// fillerNames is small, because the servers keep their last entries in memory.
const fillerNames = 16

// FillerBytes is about how much [Farm.FillLog] adds to the log.
const FillerBytes = fillerNames * schema.MaxName

// FillLog makes the servers' logs longer, and changes no hold: it releases locks that nobody has.
func (f *Farm) FillLog() error {
	c := schema.Release{Owner: "filler"}
	for i := range fillerNames {
		c.Locks = append(c.Locks, fmt.Sprintf("%0*d", schema.MaxName, i))
	}
	_, err := f.hosts[0].submit(f.ctx, c)
	return err
}

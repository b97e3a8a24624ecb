package simhost

import (
	"fmt"

	"github.com/lockerd/lockerd/fsm"
)

// fillerNames is small, because the servers keep their last entries in memory.
const fillerNames = 16

// FillerBytes is about how much [Farm.FillLog] adds to the log.
const FillerBytes = fillerNames * fsm.MaxName

// FillLog makes the servers' logs longer, and changes no hold: it releases locks that nobody has.
func (f *Farm) FillLog() error {
	c := fsm.Release{Owner: "filler"}
	for i := range fillerNames {
		c.Locks = append(c.Locks, fmt.Sprintf("%0*d", fsm.MaxName, i))
	}
	_, err := f.hosts[0].submit(f.ctx, c)
	return err
}

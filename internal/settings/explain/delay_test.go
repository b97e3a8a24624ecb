package explain

import (
	"testing"

	"github.com/lockerd/lockerd/cluster/api"
)

func TestAStopHidesNoPrecedence(t *testing.T) {
	pause := &api.Delay{Cause: api.DelayPause}
	for want, w := range map[string]api.Waiter{
		"a lock that it needs is paused":                   {Delay: pause},
		"a lock that it needs is paused; continues a job":  {Delay: pause, Continues: true},
		"a lock that it needs is paused; holders give way": {Delay: pause, Displaces: true},
		"continues a job": {Delay: &api.Delay{Cause: api.DelayOutside}, Continues: true},
	} {
		if got := WaitReason(w); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

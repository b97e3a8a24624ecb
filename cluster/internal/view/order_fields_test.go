package view

import (
	"testing"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
)

func TestTimeoutAndPartialFreezeHaveFields(t *testing.T) {
	for want, o := range map[string]schema.Order{api.OrderPreparing: {}, api.OrderFreezing: {Went: 5}, "": {Went: 5, Who: "n1"}} {
		o.State, o.Reason = schema.OrderClosed, schema.OrderFailed
		o.Parts = []*schema.OrderPart{{Text: "2 processes"}, {Text: "2 processes; still running: 1 process that did not stop"}}
		if got := Order(&o, nil, 9); got.TimedOutIn != want || got.Nodes[0].Partial || !got.Nodes[1].Partial {
			t.Errorf("got %+v, want a timeout in %q, and the second node partial", got, want)
		}
	}
}

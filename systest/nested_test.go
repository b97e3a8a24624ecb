package systest

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/systest/farm"
)

func TestNestedGoCallsInStoredPools(t *testing.T) {
	t.Parallel()
	d, f := newDesk(t), start(t, farm.Options{})
	d.use(f.Nodes[0])
	awaitLatestFormat(t, f)
	d.expect(0, "", "lockctl slots stored 2 && lockctl slots capped 8 --per-user 2")
	c := must1(client.NewClient(client.Config{Hosts: []string{f.Nodes[0].Client()}}))(t)
	defer c.Close()
	for i, test := range []struct {
		pool         string
		outer, inner client.Option
		want         error
	}{
		{"stored", client.Take(2), client.Take(1), client.ErrDeadlock},
		{"stored", client.Take(1), client.Take(1), nil},
		{"stored", client.Slots(1), client.Slots(1), nil},                   // the stored count wins
		{"stored", client.Slots(1), client.Reentrant(), client.ErrDeadlock}, // one slot is not the whole lock
		{"stored", client.Take(1), client.Reentrant(), client.ErrDeadlock},
		{"stored", client.TakeFrom("stored", client.Amount{Take: 1, Slots: 1}), client.Reentrant(), client.ErrDeadlock},
		{"unstored", client.Slots(1), client.Slots(1), client.ErrDeadlock},
		{"capped", client.Take(2), client.Take(1), client.ErrDeadlock},
		{"capped", client.Take(1), client.Take(1), nil},
	} {
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		err := c.Do(ctx, test.pool, func(ctx context.Context, _ *client.Hold) error {
			return c.Do(ctx, test.pool, func(context.Context, *client.Hold) error { return nil }, test.inner)
		}, test.outer)
		cancel()
		if !errors.Is(err, test.want) {
			t.Errorf("case %d, in the pool %s: got %v, want %v", i, test.pool, err, test.want)
		}
	}
}

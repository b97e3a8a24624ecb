package adminhttp

import (
	"context"

	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

func (*adminFake) ViewTable(_ context.Context, _ bool, f func(*fsm.View, schema.Millis)) error {
	f(&fsm.New().View, 0)
	return nil
}

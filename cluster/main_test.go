package cluster

import "github.com/lockerd/lockerd/cluster/internal/nodetest"

var (
	must = nodetest.Must

	bubble       = nodetest.Bubble
	clockError   = nodetest.ClockError
	newSimStores = nodetest.NewStores
	waitUntil    = nodetest.WaitUntil
)

package peerwire

import "time"

// Each node sends a ping to every server once a second, and the server answers at least every second one. This shows
// both sides that the other one is alive. With thousands of agents, the pings would keep the
// servers busy. So an agent that has nothing to do rests: it announces the rest in a ping, and
// then sends pings only every RestInterval. The agent stops resting at the next request, order or lock
// that concerns it.
const (
	PingInterval = time.Second
	PingTimeout  = 5 * time.Second // the link is closed if no frame comes for this time
	RestInterval = 15 * time.Second
)

// Flags in a ping, after the incarnation.
const (
	PingLowDisk = 1 << iota // the node's disk is nearly full
	PingRests               // the next ping comes after RestInterval
	PingCrowded             // see health.IsCrowded
	PingHangs               // the server's disk hangs, so it can send no command for its clients
)

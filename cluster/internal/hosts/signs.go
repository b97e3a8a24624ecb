package hosts

import (
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
)

// Sought describes a host that the leader does not hear.
type Sought struct {
	Origins []schema.Origin `json:"origins"`
	Fences  []schema.Fence  `json:"fences"` // some of its holds
}

// Voice is a kind of program that shows a host to be alive.
type Voice string

const (
	VoiceNode   Voice = "node"
	VoiceHolder Voice = "holder"
	VoiceWaiter Voice = "waiter"
	VoiceTie    Voice = "tie"
)

// Sign is a server's last contact with a program on a sought host.
type Sign struct {
	Host  int           `json:"host"` // an index into the question
	Voice Voice         `json:"voice"`
	Age   time.Duration `json:"age"`
}

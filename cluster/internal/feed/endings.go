package feed

import "github.com/lockerd/lockerd/fsm/schema"

// rememberedEnds is the number of ended holds whose cause a server remembers. A client that has
// lost the answer to a release retries, and needs the cause then. The number is large enough for
// such retries even at a few thousand releases a second. Each cause takes eight bytes.
const rememberedEnds = 1 << 17

// Endings records why recent holds have ended. It covers only the events that this server has seen:
// it is not replicated, and is empty when the process starts.
//
// Endings is a ring. Fences are consecutive, so the index of a hold is its fence modulo
// rememberedEnds.
type Endings []uint64 // each value is fence<<causeBits | cause

// causeBits is enough for every schema.Cause.
const causeBits = 4

// NewEndings returns Endings without any causes.
func NewEndings() Endings { return make(Endings, rememberedEnds) }

// Note looks for ended holds in these events, and remembers their causes.
func (e Endings) Note(events []schema.Event) {
	for i := range events {
		if events[i].Kind == schema.EventReleased {
			f := uint64(events[i].Fence)
			e[f%rememberedEnds] = f<<causeBits | uint64(events[i].Cause)
		}
	}
}

// Cause returns why a hold has ended. It returns CauseNone if the hold has not ended, or if
// the cause is not known.
func (e Endings) Cause(f schema.Fence) schema.Cause {
	at := e[uint64(f)%rememberedEnds]
	if f == 0 || at>>causeBits != uint64(f) {
		return schema.CauseNone
	}
	return schema.Cause(at & (1<<causeBits - 1))
}

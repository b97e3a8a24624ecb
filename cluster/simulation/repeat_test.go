package simulation

import (
	"fmt"
	"hash/crc32"
	"runtime"
	"runtime/debug"
	"slices"
	"testing"
	"testing/cryptotest"
	"testing/synctest"
	"time"

	"github.com/lockerd/lockerd/internal/holding/locker"
)

// seedBubbles fixes the order of goroutines, or stops doing so after a 0. Only the overlay of scripts/repeatable sets it.
var seedBubbles func(seed uint64)

// ticksPerCollection bounds the garbage of a long run.
const ticksPerCollection = 500

// mostMemory starts the collector in a run that has gone wrong. No other run comes near it.
const mostMemory = 2 << 30

// prepareProcess sets the runtime up for the runs of a test.
func prepareProcess(t *testing.T) {
	locker.FQDN()                       // may ask a name server, which must not happen in virtual time
	processors := runtime.GOMAXPROCS(1) // the goroutines mostly wake each other
	percent := 400
	if seedBubbles != nil { // the collector would change the order of goroutines: see fates.collectGarbage
		percent = -1
	}
	percent = debug.SetGCPercent(percent)
	limit := debug.SetMemoryLimit(mostMemory)
	t.Cleanup(func() {
		debug.SetMemoryLimit(limit)
		runtime.GOMAXPROCS(processors)
		debug.SetGCPercent(percent)
	})
}

// fixOrder makes all that follows depend on the seed alone.
func fixOrder(t *testing.T, seed uint64) (undo func()) {
	if seedBubbles == nil {
		return func() {}
	}
	cryptotest.SetGlobalRandom(t, seed)
	reseed(seed, 0)
	return func() { seedBubbles(0) }
}

// reseed collects the garbage, which no seed can repeat, and then begins the next part of a run.
func reseed(seed uint64, part int) {
	seedBubbles(0)
	runtime.GC()
	seedBubbles(seed + uint64(part+1)<<48)
}

// collectGarbage is called at each tick, without f.mu.
func (f *fates) collectGarbage() {
	f.ticks++
	if seedBubbles != nil && f.ticks%ticksPerCollection == 0 {
		synctest.Wait()
		reseed(f.seed, f.ticks/ticksPerCollection)
	}
}

// trace describes a run in one line.
func (f *fates) trace() string {
	return fmt.Sprintf("trace %08x: %d events and %d log entries in %v", crc32.ChecksumIEEE(fmt.Append(nil, f.story)), len(f.story), f.judged, f.lasted)
}

func TestSimulatedSeedRepeatsExactly(t *testing.T) {
	if seedBubbles == nil {
		t.Skip("it is part of make sim")
	}
	prepareProcess(t)
	for _, seed := range []uint64{1, 2} { // even seeds have another scheduler
		first, second := runPlan(t, drawPlan(seed, nil)), runPlan(t, drawPlan(seed, nil))
		if first.trace() == second.trace() {
			continue
		}
		t.Errorf("seed %d has given two runs:\n%s\n%s", seed, first.trace(), second.trace())
		for i, line := range first.story {
			if !slices.Contains(second.story[min(i, len(second.story)):], line) {
				t.Log("only the first run has:", line.text)
				break
			}
		}
	}
}

// Addresses differ between two runs of a seed. A swap of two timers has the same effect as a swap of their addresses.
func TestSimulatedOrderDependsOnNoAddress(t *testing.T) {
	if seedBubbles == nil {
		t.Skip("it is part of make sim")
	}
	prepareProcess(t)
	for seed := uint64(1); seed <= 8; seed++ {
		var winners [2]string
		for swap := range winners {
			undo := fixOrder(t, seed)
			synctest.Test(t, func(*testing.T) {
				timers := [2]<-chan time.Time{time.After(time.Second), time.After(time.Second)}
				select {
				case <-timers[swap]:
					winners[swap] = "first"
				case <-timers[1-swap]:
					winners[swap] = "second"
				}
			})
			undo()
		}
		if winners[0] != winners[1] {
			t.Errorf("seed %d has chosen the %s case, but the %s one after the swap", seed, winners[0], winners[1])
		}
	}
}

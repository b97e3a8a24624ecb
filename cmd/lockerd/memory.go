package main

import (
	"cmp"
	"errors"
	"math"
	"runtime"
	"runtime/debug"
	"runtime/metrics"

	"github.com/KimMachineGun/automemlimit/memlimit"
	"github.com/hashicorp/go-hclog"
)

// By default, Go collects garbage when the heap has doubled. That is too often for a small table, and
// wastes memory with a large one. So a server's heap may grow by minGrowth percent, or by minHeadroom bytes
// if that is more. Near the memory limit, Go collects sooner by itself.
const (
	minGrowth   = 60
	minHeadroom = 16 << 20

	// A collection of a heap beyond largeHeap takes seconds. If the heap reaches its goal meanwhile, all requests
	// wait for the end. So the part beyond largeHeap may grow by largeGrowth percent, as far as the memory limit allows.
	largeHeap   = 512 << 20
	largeGrowth = 200

	// Go treats a smaller heap as if it had this size: see defaultHeapMinimum in runtime/mgcpacer.go.
	smallestHeap = 4 << 20
)

// tuneCollector sets up the garbage collector of this process. GOMEMLIMIT and GOGC have precedence.
func tuneCollector(server bool, getenv func(string) string, cgroupLimit, ofHost memlimit.Provider, log hclog.Logger) {
	if getenv("GOMEMLIMIT") == "" {
		switch limit, err := cgroupLimit(); {
		case err == nil:
			// The cgroup also pays for the program's code, its sockets and its files.
			debug.SetMemoryLimit(int64(min(limit, math.MaxInt64) / 10 * 8))
		case !errors.Is(err, memlimit.ErrNoLimit):
			log.Debug("cannot read the memory limit of this cgroup; set GOMEMLIMIT if it has one", "error", err)
		}
		debug.SetMemoryLimit(cmp.Or(usableMemory(ofHost), math.MaxInt64))
	}
	if server && getenv("GOGC") == "" {
		paceCollector(0)
	}
}

// usableMemory returns how many bytes this process may use: the limit of its collector, but at most 80 % of the
// host's memory. It returns 0 if neither is known. Call it after tuneCollector.
func usableMemory(ofHost memlimit.Provider) int64 {
	limit := debug.SetMemoryLimit(-1)
	total, err := ofHost()
	if err == nil {
		return min(limit, int64(min(total, math.MaxInt64)/10*8))
	}
	if limit == math.MaxInt64 {
		return 0
	}
	return limit
}

// growthOf returns by how many percent a heap may grow until its next collection.
func growthOf(live uint64) int {
	small := min(live, largeHeap)
	return int(max(100*minHeadroom, small*minGrowth+(live-small)*largeGrowth) / live)
}

// liveMemory returns the bytes of heap and stacks that the latest collection has kept.
func liveMemory() uint64 {
	sizes := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/scan/stack:bytes"}}
	metrics.Read(sizes)
	return sizes[0].Value.Uint64() + sizes[1].Value.Uint64()
}

// paceCollector adapts the percentage of GOGC to the heap, now and after every collection.
func paceCollector(was int) {
	percent := growthOf(max(liveMemory(), smallestHeap))
	if percent != was { // a change stops the world
		debug.SetGCPercent(percent)
	}
	runtime.AddCleanup(new(*byte), paceCollector, percent) // the next collection frees this object
}

package main

import (
	"fmt"
	"runtime/debug"
	"runtime/metrics"

	"github.com/KimMachineGun/automemlimit/memlimit"
)

// postponeCollections lets lockbench fill half of the machine's memory before Go collects garbage by itself.
//
// A real agent collects a few megabytes. Here all agents share one heap, and each of their goroutines must help
// to mark it before it may allocate (gcOverAssistWork in runtime/mgcpacer.go). In a large farm, all hosts
// would fall silent for seconds, in the same moment.
func postponeCollections() (restore func(), err error) {
	memory, err := memlimit.FromSystem()
	if err != nil {
		return nil, fmt.Errorf("find out how much memory this machine has: %w", err)
	}
	ofCgroup, err := memlimit.FromCgroup()
	if err == nil {
		memory = min(memory, ofCgroup)
	}
	percent, limit := debug.SetGCPercent(-1), debug.SetMemoryLimit(-1)
	debug.SetMemoryLimit(min(limit, int64(memory/2)))
	return func() {
		debug.SetGCPercent(percent)
		debug.SetMemoryLimit(limit)
	}, nil
}

// collections returns how often lockbench has collected its garbage.
func collections() int {
	cycles := []metrics.Sample{{Name: "/gc/cycles/total:gc-cycles"}}
	metrics.Read(cycles)
	return int(cycles[0].Value.Uint64())
}

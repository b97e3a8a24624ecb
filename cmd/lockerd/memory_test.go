package main

import (
	"math"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"testing"
	"time"

	"github.com/KimMachineGun/automemlimit/memlimit"
	"github.com/hashicorp/go-hclog"
)

func collectorMetric(name string) uint64 {
	s := []metrics.Sample{{Name: name}}
	metrics.Read(s)
	return s[0].Value.Uint64()
}

func TestCgroupLimitsMemoryUnlessTheOperatorDoes(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(-1))
	for _, c := range []struct {
		variable string
		err      error
		want     int64
	}{{"", nil, 8e9}, {"off", nil, math.MaxInt64}, {"", memlimit.ErrNoLimit, 16e9}, {"", memlimit.ErrNoCgroup, 16e9}} {
		debug.SetMemoryLimit(math.MaxInt64)
		getenv := func(name string) string { return map[string]string{"GOMEMLIMIT": c.variable}[name] }
		tuneCollector(false, getenv, func() (uint64, error) { return 10e9, c.err }, memlimit.Limit(20e9), hclog.NewNullLogger())
		if got := debug.SetMemoryLimit(-1); got != c.want {
			t.Errorf("%+v: the limit is %d", c, got)
		}
	}
}

func TestCollectorFollowsTheSizeOfTheHeap(t *testing.T) {
	await := func(what string, good func(live, room uint64) bool) {
		t.Helper()
		for until := time.Now().Add(time.Minute); ; time.Sleep(time.Millisecond) {
			runtime.GC()
			live := collectorMetric("/gc/heap/live:bytes")
			room := collectorMetric("/gc/heap/goal:bytes") - live
			if good(live, room) {
				return
			}
			if time.Now().After(until) {
				t.Fatalf("%s of %d bytes may grow by %d", what, live, room)
			}
		}
	}
	paceCollector(0)
	table := make([]byte, 128<<20)
	await("a large heap", func(live, room uint64) bool { return room > live*(minGrowth-5)/100 && room < live*(minGrowth+5)/100 })
	runtime.KeepAlive(table)
	await("a small heap", func(live, room uint64) bool { return live < 128<<20 && room > minHeadroom/2 })
}

func TestOnlyTinyAndHugeHeapsGetMoreRoom(t *testing.T) {
	for live, want := range map[uint64]int{4 << 20: 400, 100 << 20: 60, 512 << 20: 60, 1 << 30: 130} {
		if got := growthOf(live); got != want {
			t.Errorf("a heap of %d MiB may grow by %d %%, want %d %%", live>>20, got, want)
		}
	}
}

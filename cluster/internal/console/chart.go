package console

import (
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
)

const (
	chartMinutes = 60
	chartHeight  = 100 // in SVG units; a minute is 10 units wide
)

// minute contains the totals of one minute.
type minute struct {
	number                  int64  // minutes since 1970
	grants, queued, waiters uint64 // queued counts new waiters; waiters is the peak number of all waiters
}

// totals contains the numbers for the charts. They come from the table's counters and not from
// events, so they stay right when the recorder (recorder.go) misses events.
type totals struct {
	mu      sync.Mutex
	minutes [chartMinutes]minute
	last    *api.TableCounts // the counters of the previous sample; nil if there is none to compare with
}

// Sample adds the counters of a node's status to the charts. The recorder calls it every few seconds.
func (c *Console) Sample(at time.Time, s api.Status) {
	t := &c.totals
	t.mu.Lock()
	defer t.mu.Unlock()
	last, now := t.last, s.Counts
	t.last = nil
	if now == nil || s.LeaderID == "" || at.Unix() < 0 {
		return
	}
	// Take the first sample only after the server has replayed its log. Otherwise the replayed
	// grants would count as new ones.
	if last != nil || s.Applied >= s.Commit {
		t.last = now
	}
	number := at.Unix() / 60
	m := &t.minutes[number%chartMinutes]
	if m.number != number {
		*m = minute{number: number}
	}
	m.waiters = max(m.waiters, uint64(now.Waits))
	// Count no grants and no new waiters if a restore has made the counters jump.
	if last != nil && last.Floor == now.Floor && last.Fence <= now.Fence && last.Ticket <= now.Ticket {
		m.grants += now.Fence - last.Fence
		m.queued += now.Ticket - last.Ticket
	}
}

// chart has one bar for each minute.
type chart struct {
	Title, Class string
	Peak         uint64
	Bars         string // an SVG path
}

// charts returns the charts of the hour up to now.
func (t *totals) charts(now time.Time) []chart {
	t.mu.Lock()
	minutes := t.minutes
	t.mu.Unlock()
	var grants, queued, waiters [chartMinutes]uint64
	for _, m := range minutes {
		if i := chartMinutes - 1 - (now.Unix()/60 - m.number); i >= 0 && i < chartMinutes {
			grants[i], queued[i], waiters[i] = m.grants, m.queued, m.waiters
		}
	}
	return []chart{chartOf("Grants a minute", "grants", grants), chartOf("New waiters a minute", "waits", queued), chartOf("Waiters", "waits", waiters)}
}

func chartOf(title, class string, values [chartMinutes]uint64) chart {
	c := chart{Title: title, Class: class}
	for _, v := range values {
		c.Peak = max(c.Peak, v)
	}
	var b strings.Builder
	for i, v := range values {
		if v > 0 {
			fmt.Fprintf(&b, "M%d %dv-%.0fh8V%[2]dz", 10*i+1, chartHeight, max(2, chartHeight*float64(v)/float64(c.Peak)))
		}
	}
	c.Bars = b.String()
	return c
}

package health

import (
	"encoding/binary"
	"slices"
	"sync"
	"time"
)

// Report is what a server tells other nodes about itself, in each answer to a ping.
type Report struct {
	DiskLow   bool
	DiskHangs bool
	DiskWrite time.Duration // recent average
	Memory    int64         // how many bytes the server may use; 0 if it does not say
	Ahead     time.Duration // how far the server's clock is ahead of the receiver's; the receiver computes it

	SnapshotFailed, BackupFailed bool

	LimitsAgents bool
	LacksLink    bool // it does not reach some other server
	LostFiles    bool // see Facts.LostFiles
}

// Append encodes a report. Bits 0 to 6 of the first byte are DiskLow, DiskHangs, LimitsAgents, SnapshotFailed, BackupFailed, LacksLink and LostFiles.
// Two varints follow: DiskWrite and the Unix time, both in milliseconds. A third has Memory, unless that is 0.
func (r Report) Append(b []byte, now time.Time) []byte {
	if b = append(b, 0); r.DiskLow {
		b[len(b)-1] = 1
	}
	if r.DiskHangs {
		b[len(b)-1] |= 2
	}
	if r.LimitsAgents {
		b[len(b)-1] |= 4
	}
	if r.SnapshotFailed {
		b[len(b)-1] |= 8
	}
	if r.BackupFailed {
		b[len(b)-1] |= 16
	}
	if r.LacksLink {
		b[len(b)-1] |= 32
	}
	if r.LostFiles {
		b[len(b)-1] |= 64
	}
	b = binary.AppendVarint(binary.AppendVarint(b, r.DiskWrite.Milliseconds()), now.UnixMilli())
	if r.Memory != 0 {
		b = binary.AppendVarint(b, r.Memory)
	}
	return b
}

// Heard keeps the latest reports that this node has received from one server. The zero value is
// ready for use.
type Heard struct {
	mu     sync.Mutex
	latest Report
	ahead  []time.Duration
}

// clockSamples is the number of reports from which the difference of two clocks is taken.
const clockSamples = 8

// Note reads a report that has just arrived. It ignores a report that it cannot read, and also
// an empty b.
func (h *Heard) Note(b []byte, now time.Time) {
	if len(b) == 0 {
		return
	}
	write, n := binary.Varint(b[1:])
	if n <= 0 {
		return
	}
	clock, k := binary.Varint(b[1+n:])
	if k <= 0 {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.latest = Report{DiskLow: b[0]&1 != 0, DiskHangs: b[0]&2 != 0, DiskWrite: time.Duration(write) * time.Millisecond}
	h.latest.LimitsAgents, h.latest.LacksLink = b[0]&4 != 0, b[0]&32 != 0
	h.latest.SnapshotFailed, h.latest.BackupFailed = b[0]&8 != 0, b[0]&16 != 0
	h.latest.LostFiles = b[0]&64 != 0
	h.latest.Memory, _ = binary.Varint(b[1+n+k:])
	h.ahead = append(h.ahead[max(len(h.ahead)-clockSamples+1, 0):], time.UnixMilli(clock).Sub(now))
}

// Any reports whether a report has arrived.
func (h *Heard) Any() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.ahead) > 0
}

// Report returns the latest report. Its Ahead is the maximum over the last clockSamples reports, or
// 0 until two reports have arrived. The maximum is the best estimate, because any delay in the
// network makes the server's clock look further behind than it is.
func (h *Heard) Report() Report {
	h.mu.Lock()
	defer h.mu.Unlock()
	r := h.latest
	if len(h.ahead) > 1 {
		r.Ahead = slices.Max(h.ahead)
	}
	return r
}

// Mean is a moving average of the durations that were added in the last one to two minutes. The
// zero value is ready for use.
type Mean struct {
	mu    sync.Mutex
	began time.Time        // start of the present minute
	sum   [2]time.Duration // index 0 is the present minute, index 1 the minute before
	count [2]int64
}

// Since adds the duration from start until now to the average.
func (m *Mean) Since(start time.Time) {
	now := time.Now()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.age(now)
	m.sum[0] += now.Sub(start)
	m.count[0]++
}

// Value returns the average, or 0 if nothing was added lately.
func (m *Mean) Value() time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.age(time.Now())
	return (m.sum[0] + m.sum[1]) / time.Duration(max(m.count[0]+m.count[1], 1))
}

func (m *Mean) age(now time.Time) {
	switch passed := now.Sub(m.began); {
	case passed >= 2*time.Minute:
		m.began, m.sum, m.count = now, [2]time.Duration{}, [2]int64{}
	case passed >= time.Minute:
		m.began, m.sum, m.count = m.began.Add(time.Minute), [2]time.Duration{0, m.sum[0]}, [2]int64{0, m.count[0]}
	}
}

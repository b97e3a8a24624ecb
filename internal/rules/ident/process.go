package ident

// Process identifies a process in the cluster. A field is zero if its value is not known.
type Process struct {
	Host  string
	Boot  Boot
	PID   int32
	Start uint64 // on Linux in clock ticks since the boot, as the host's own time namespace counts them
}

// Fields is a process as the wire and the log have it. An schema.Process can be assigned to it, and from it.
type Fields = struct {
	Host  string
	PID   int32
	Start uint64
	Boot  string
}

// Parse reads a process.
func Parse(f Fields) Process {
	return Process{Host: f.Host, Boot: ParseBoot(f.Boot), PID: f.PID, Start: f.Start}
}

// Fields is the reverse of [Parse].
func (p Process) Fields() Fields {
	return Fields{Host: p.Host, PID: p.PID, Start: p.Start, Boot: p.Boot.String()}
}

// MayBe reports whether nothing tells the two processes apart. The start time and the boot are
// compared only if both have them.
func (p Process) MayBe(q Process) bool {
	return p.Host == q.Host && p.PID == q.PID && !StartsDiffer(p.Start, q.Start) &&
		(p.Boot == q.Boot || p.Boot.IsZero() || q.Boot.IsZero())
}

// StartsDiffer reports whether two start times are known, and belong to different processes.
func StartsDiffer(a, b uint64) bool { return a != 0 && b != 0 && a != b }

package testjob

import (
	"fmt"
	"strings"
)

// An Overlap says that a job started before an earlier job of its lock had ended.
type Overlap struct {
	Earlier, Later string // names of jobs
	// Ran says that Earlier took a step after the start of Later. Otherwise Later found a kernel lock
	// taken. The kernel does not name the holder, so Earlier is then the job that started before Later.
	Ran bool
}

func (o Overlap) String() string {
	if o.Ran {
		return fmt.Sprintf("job %s took a step after job %s had started", o.Earlier, o.Later)
	}
	return fmt.Sprintf("job %s started after job %s, and found the kernel lock of a worker taken", o.Later, o.Earlier)
}

// judge returns the overlaps in the journal of a lock, each once.
func judge(journal string) (all []Overlap) {
	var current string
	before := map[string]string{}
	seen := map[Overlap]bool{}
	report := func(o Overlap) {
		if !seen[o] {
			all, seen[o] = append(all, o), true
		}
	}
	for line := range strings.Lines(journal) {
		switch job, event, _ := strings.Cut(strings.TrimSpace(line), " "); {
		case event == "start":
			before[job], current = current, job
		case event == "busy":
			report(Overlap{Earlier: before[job], Later: job})
		case event == "step" && job != current:
			report(Overlap{Earlier: job, Later: current, Ran: true})
		}
	}
	return all
}

package check

// Growth records a node's numbers of goroutines and file descriptors: at index 0 before the clients
// started, at index 1 after they stopped. A number is 0 if the node did not report it.
type Growth struct {
	Node       string `json:"node"`
	Goroutines [2]int `json:"goroutines"`
	Files      [2]int `json:"files"`
}

// These are the allowed increases. Some increase is normal even without clients: a node that has
// become the leader has more work, and two nodes may have two connections to each other.
const (
	moreGoroutines = 60
	moreFiles      = 30
)

// Large says whether the numbers grew by too much, or were not reported.
func (g Growth) Large() bool {
	return g.Goroutines[0] == 0 || g.Goroutines[1] == 0 ||
		g.Goroutines[1]-g.Goroutines[0] > moreGoroutines || g.Files[1]-g.Files[0] > moreFiles
}

// growth checks that nodes leak neither goroutines nor files.
func growth(end End) Result {
	r := Result{Verdict: Pass}
	silent := false
	for _, g := range end.Growth {
		if g.Goroutines[0] == 0 || g.Goroutines[1] == 0 {
			silent = true
			continue
		}
		r.Looked++
		if g.Large() {
			r.problem(0, "%s had %d goroutines and %d open files; after all clients stopped it has %d and %d",
				g.Node, g.Goroutines[0], g.Files[0], g.Goroutines[1], g.Files[1])
		}
	}
	if silent && r.Verdict == Pass {
		r.Verdict, r.Problems = Undecided, []string{"some nodes did not report their goroutines and open files"}
	}
	return r
}

package api

// Refusal is the error for an operator's command that the cluster refuses. It says why, and
// what to do.
type Refusal string

func (r Refusal) Error() string { return string(r) }

package explain

import (
	"slices"

	"github.com/lockerd/lockerd/cluster/api"
)

// Healthy is the verdict of lockctl status --check.
func Healthy(s api.Status) bool {
	return s.Ready && !slices.ContainsFunc(s.Problems, func(v api.Problem) bool { return v.Severity != api.Notice })
}

// ProblemAdvice returns the two texts of a problem with their remedies.
func ProblemAdvice(v api.Problem) (text, do Advice) {
	if v.Phrases == nil {
		return Plain(v.Text), Plain(v.Do)
	}
	return Received(v.Text, v.Phrases.Text), Received(v.Do, v.Phrases.Do)
}

package testjob

import (
	"slices"
	"strings"
	"testing"
)

func TestEachWitnessShowsAnOverlap(t *testing.T) {
	for journal, want := range map[string][]Overlap{
		"a start,a step,b start,b step":        nil,
		"a start,a step,b start,b busy,b busy": {{"a", "b", false}},
		"a start,b start,a step,b step,a step": {{"a", "b", true}},
		"a start,b start,c start,a step":       {{"a", "c", true}},
	} {
		if got := judge(strings.ReplaceAll(journal, ",", "\n")); !slices.Equal(got, want) {
			t.Errorf("%s: got %v, want %v", journal, got, want)
		}
	}
}

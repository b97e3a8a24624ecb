package runner

import (
	"slices"
	"testing"
)

func TestPlainWordsAreStoredAsTheReleasesStoreThem(t *testing.T) {
	r := runner{argv: []string{"./sim", "-n", "a b", "X=it's", ""}}
	if got := r.storedCommand(); !slices.Equal(got, r.argv) {
		t.Errorf("after --, got %q", got)
	}
	r.PlainWords = true
	want := []string{"/bin/sh", "-c", `./sim -n 'a b' X='it'\''s' ''`}
	if got := r.storedCommand(); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

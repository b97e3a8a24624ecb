package batch

import (
	"strings"
	"testing"
)

func TestFileNameEscapesSpecialCharacters(t *testing.T) {
	for lock, want := range map[string]string{
		"job-1_A": "job-1_A", "a.b": "a%2Eb", "a/b": "a%2Fb", "%": "%25", ".": "%2E", "\xff": "%FF", strings.Repeat("/", 61): "",
	} {
		got, err := FileName(lock)
		if got != want || (err != nil) != (want == "") {
			t.Errorf("lock %q: got %q, error %v; want %q", lock, got, err, want)
		}
	}
}

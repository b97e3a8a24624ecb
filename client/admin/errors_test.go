package admin

import (
	"errors"
	"fmt"
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/internal/seek"
)

func TestErrorOfSeveralNodesBeginsWithItsCause(t *testing.T) {
	down := func(node string) error { return &silentNodes{[]string{node}, syscall.ECONNREFUSED} }
	oldKey := fmt.Errorf("%w: the key does not fit", ErrRefused)
	err := byCause(seek.Errors{down("a"), oldKey, oldKey}, down("here"))
	if err.Error() != oldKey.Error() || !errors.Is(err, ErrRefused) {
		t.Errorf("got %q, want %q", err, oldKey)
	}
	err = byCause(seek.Errors{down("a"), down("b")}, down("here"))
	if want := "no answer from a, b, here: connection refused"; err.Error() != want || !errors.Is(err, ErrNoAnswer) {
		t.Errorf("got %q, want %q", err, want)
	}
}

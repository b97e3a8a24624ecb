package admin

import (
	"errors"
	"fmt"
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/internal/conn/seek"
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

func TestUnknownFieldNamesTheRemedy(t *testing.T) {
	err := &StatusError{Node: "lock1:1755", Code: 400, Message: `read the request: json: unknown field "dry_run"`}
	want := `refused: the node at lock1:1755 is of an older release, which does not know the option "dry_run": upgrade lockerd there, or ask a newer node`
	if err.Error() != want {
		t.Errorf("got %q, want %q", err, want)
	}
}

package overlay

import (
	"errors"
	"path/filepath"
	"slices"
	"testing"
)

func TestRuntimeThatDoesNotFitIsLeftOutOrRefused(t *testing.T) {
	root, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	fitting := seededRuntime
	t.Cleanup(func() { seededRuntime = fitting })
	seededRuntime = append(slices.Clone(fitting), Patch{"go:src/runtime/proc.go", "a line of another release", ""})

	t.Setenv(requireRepeatable, "")
	cmd, err := Repeatable(t.Context(), root, filepath.Join(t.TempDir(), "o"), nil, "go", "test")
	if err != nil || !slices.Equal(cmd.Args, []string{"go", "test"}) {
		t.Errorf("got %v, %v; want a command without an overlay", cmd, err)
	}
	t.Setenv(requireRepeatable, "1")
	_, err = Repeatable(t.Context(), root, filepath.Join(t.TempDir(), "o"), nil, "go", "test")
	if !errors.Is(err, errMoved) {
		t.Errorf("with %s: got %v, want errMoved", requireRepeatable, err)
	}
}

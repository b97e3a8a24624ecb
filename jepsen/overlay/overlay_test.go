package overlay

import (
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

func TestApply(t *testing.T) {
	got, err := apply("one two", Patch{Old: "two", New: "three"})
	if got != "one three" || err != nil {
		t.Errorf("got %q, %v; want \"one three\"", got, err)
	}
	for _, text := range []string{"one", "two two"} {
		if _, err := apply(text, Patch{Old: "two"}); !errors.Is(err, errMoved) {
			t.Errorf("%q: got %v, want errMoved", text, err)
		}
	}
}

// TestVariantsMatchTheSources: each text that a variant replaces still occurs exactly once in
// the source.
func TestVariantsMatchTheSources(t *testing.T) {
	root, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	for name, patches := range variants() {
		args, err := Write(t.Context(), root, filepath.Join(t.TempDir(), "o"), patches)
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		for i, a := range args {
			if a == "-overlay" || a == "-modfile" {
				if _, err := os.Stat(args[i+1]); err != nil {
					t.Errorf("%s: %v", name, err)
				}
			}
		}
	}
}

// TestVariantsCompile puts as many variants as possible into each build. Only variants that
// replace the same text need separate builds.
func TestVariantsCompile(t *testing.T) {
	if !testenv.Thorough() {
		t.Skip("it is part of make jepsen")
	}
	root, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	dir := filepath.Join(t.TempDir(), "o")
	all := variants()
	for len(all) > 0 {
		var names []string
		var patches []Patch
		for _, name := range slices.Sorted(maps.Keys(all)) {
			more := append(slices.Clone(patches), all[name]...)
			if _, err := Write(t.Context(), root, dir, more); err == nil {
				patches, names = more, append(names, name)
				delete(all, name)
			}
		}
		if len(names) == 0 {
			t.Fatalf("these cannot be written: %v", slices.Sorted(maps.Keys(all)))
		}
		build, err := Command(t.Context(), root, dir, patches)
		if err != nil {
			t.Fatal(err)
		}
		// The programs never run. Without optimization, the compiler takes half the time.
		build.Args = append(build.Args, "-gcflags=github.com/lockerd/lockerd/...=-N -l -dwarf=false", "-ldflags=-checklinkname=0 -s -w")
		build.Args = append(build.Args, "-o", os.DevNull, "./cmd/lockerd", "./cmd/lockersh")
		if out, err := build.CombinedOutput(); err != nil {
			t.Errorf("variants %v: %v\n%s", names, err, out)
		}
	}
}

func variants() map[string][]Patch {
	all := map[string][]Patch{"clock": Clock, "snapshots": Snapshots}
	for _, m := range Mutants {
		all[m.Name] = m.Patches
	}
	return all
}

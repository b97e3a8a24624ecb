package overlay

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"
)

// fakeGo prints its own path and the overlay, instead of building.
const fakeGo = `#!/bin/sh
case $1 in
env) shift; printenv "$@" ;;
build) echo "$0"; cat "$3" ;;
esac
`

func TestCommandCopiesOnlyADownloadedToolchainThatItPatches(t *testing.T) {
	top := t.TempDir()
	t.Setenv("GOMODCACHE", top+"/modules")
	t.Setenv("XDG_CACHE_HOME", top+"/cache")
	program := &fstest.MapFile{Data: []byte(fakeGo), Mode: 0o555}
	err := os.CopyFS(top, fstest.MapFS{"installed/bin/go": program, "modules/v1/bin/go": program})
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ name, goroot, file, runs, replaces string }{
		{"installed", "installed", "go:x.go", "installed", "installed/x.go"},
		{"not patched", "modules/v1", "x.go", "modules/v1", "x.go"},
		{"patched", "modules/v1", "go:x.go", "cache/lockerd/v1", "cache/lockerd/v1/x.go"},
		{"patched again", "modules/v1", "go:x.go", "cache/lockerd/v1", "cache/lockerd/v1/x.go"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Setenv("GOROOT", filepath.Join(top, c.goroot))
			t.Setenv("PATH", filepath.Join(top, c.goroot, "bin")+":"+os.Getenv("PATH"))
			build, err := Command(t.Context(), top, t.TempDir(), []Patch{{File: c.file, New: "package x"}})
			if err != nil {
				t.Fatal(err)
			}
			out, err := build.CombinedOutput()
			for _, want := range []string{c.runs + "/bin/go", c.replaces} {
				if err != nil || !strings.Contains(string(out), filepath.Join(top, want)) {
					t.Errorf("got %s, %v; want %s in it", out, err, want)
				}
			}
		})
	}
}

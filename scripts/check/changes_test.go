package main

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

func TestEveryKindOfChangeIsSeen(t *testing.T) {
	testenv.NeedProgram(t, "git")
	t.Chdir(t.TempDir())
	// In a hook, these variables would lead git to the real repository.
	for _, entry := range os.Environ() {
		if name, _, _ := strings.Cut(entry, "="); strings.HasPrefix(name, "GIT_") {
			t.Setenv(name, "")
			must(t, os.Unsetenv(name))
		}
	}
	t.Setenv("GIT_CONFIG_GLOBAL", os.DevNull)
	_, err := output("sh", "-ec", `
		commit() { git add -A; git -c user.name=test -c user.email=test@localhost commit -qm test; }
		git init -qb main
		for name in code.go comment.go directive.go deleted old same; do echo 'package p' >$name; done
		echo ignored >.gitignore
		commit
		git checkout -qb work
		git mv old new
		commit
		echo 'var v int' >>code.go; echo '// Words.' >>comment.go; echo '//go:debug x=1' >>directive.go
		rm deleted
		touch ignored 'un tracked'`)
	must(t, err)
	base, mainLine := defaultBase()
	if mainLine != "main" {
		t.Errorf("the main line is %q", mainLine)
	}
	got, err := changesSince(base)
	must(t, err)
	want := []change{
		{path: "code.go"},
		{path: "comment.go", onlyComments: true},
		{path: "deleted", deleted: true},
		{path: "directive.go"},
		{path: "new"},
		{path: "old", deleted: true},
		{path: "un tracked"},
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	_, err = changesSince("same")
	if err == nil {
		t.Error("a file was accepted as the base")
	}
}

func TestFilesOfEditorsAreNoChanges(t *testing.T) {
	t.Chdir("../..")
	tracked, _ := gitPaths("ls-files", "-z", ".gitignore")
	if len(tracked) == 0 {
		t.Skip("this is not a checkout of git")
	}
	for _, file := range []string{"fsm/.a.go.swp", "fsm/a.go~", "fsm/#a.go#", "fsm/.#a.go", "fsm/a.go.orig", "check.log"} {
		_, err := output("git", "check-ignore", file)
		if err != nil {
			t.Errorf("git does not ignore %s: %v", file, err)
		}
	}
}

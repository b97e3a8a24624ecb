package main

import (
	"os"
	"slices"
	"strings"
	"testing"
)

func TestDataDirIsReadAsLockerdReadsIt(t *testing.T) {
	t.Setenv("HOME", "/home/u")
	for value, want := range map[string]string{`"/d"`: "/d", "'~/d'\r": "/home/u/d", `""`: "/var/lib/lockerd"} {
		t.Setenv("LOCKERD_DATA_DIR", value)
		if o, err := parse([]string{"/x"}); err != nil || !slices.Contains(o.order.Protect, want) {
			t.Errorf("%q: got %+v, %v; want %s protected", value, o, err, want)
		}
	}
}

func TestListInProtectIsRefused(t *testing.T) {
	if _, err := parse([]string{"--protect", t.TempDir() + ",/data", "/x"}); err == nil || !strings.Contains(err.Error(), "looks like a list") {
		t.Errorf("got %v, want that the list is refused", err)
	}
}

// A relative path cannot be resolved if the working directory has been removed.
func TestErrorNamesTheSourceOfAProtectedPath(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	if err := os.Remove(dir); err != nil {
		t.Fatal(err)
	}
	t.Setenv("LOCKERD_DATA_DIR", "data")
	for want, args := range map[string][]string{"LOCKERD_DATA_DIR=data: ": {"/x"}, "--protect logs: ": {"--protect", "logs", "/x"}} {
		if _, err := parse(args); err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("%q: got %v, want an error that begins with %q", args, err, want)
		}
	}
}

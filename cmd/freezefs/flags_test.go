package main

import (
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

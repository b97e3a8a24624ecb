package main

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestCopiesCanBeRunByAllUsersAndReplaced(t *testing.T) {
	image, volume := t.TempDir(), t.TempDir()
	for _, version := range []string{"old", "new"} {
		for _, name := range []string{"lockersh", "dflock", "pidwatch"} {
			err := os.WriteFile(filepath.Join(image, name), []byte(version+name), 0o700)
			if err != nil {
				t.Fatal(err)
			}
		}
		err := copyClients(image, volume)
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, name := range []string{"lockersh", "dflock", "pidwatch"} {
		text, _ := os.ReadFile(filepath.Join(volume, name))
		info, err := os.Stat(filepath.Join(volume, name))
		if err != nil || info.Mode() != 0o755 || string(text) != "new"+name {
			t.Errorf("%s: got %q, %v, %v", name, text, info, err)
		}
	}
	err := copyClients(image, filepath.Join(volume, "missing"))
	if err == nil || !strings.Contains(err.Error(), "mount a writable volume") {
		t.Errorf("without a volume: got %v", err)
	}
}

func TestWrongArgumentsGetTheUsage(t *testing.T) {
	for _, args := range [][]string{nil, {""}, {"-r"}, {"a", "b"}} {
		var stderr strings.Builder
		status := run(args, io.Discard, &stderr)
		if status != exitUsage || stderr.String() != usage+"\n" {
			t.Errorf("%q: got status %d, %q", args, status, stderr.String())
		}
	}
}

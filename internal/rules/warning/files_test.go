package warning

import (
	"slices"
	"strings"
	"testing"
)

func FuzzDevicesOf(f *testing.F) {
	for _, path := range []string{"/nfs/site", "/a" + filesText + "9:9)", strings.Repeat("/ä", 500)} {
		f.Add(path)
	}
	f.Fuzz(func(t *testing.T, path string) {
		DevicesOf(path)
		want := []string{"0:53", "0:54"}
		text := Files(path, want)
		got, hasFiles := DevicesOf("checkpoints fail; " + text)
		if !hasFiles || !slices.Equal(got, want) || len(text) > 300 || KindOf("", text) != Caveat {
			t.Errorf("%q: got %q, %v", text, got, hasFiles)
		}
	})
}

// A part of the list would let the lock move after the sync of some file systems.
func TestIncompleteListNamesNoDevice(t *testing.T) {
	for _, text := range []string{
		strings.TrimSuffix(Files("/nfs", []string{"0:53", "0:54"}), "4)"),
		Files("/nfs", []string{"0:53", UnknownDevice}),
		Files("/nfs", nil),
	} {
		if got, hasFiles := DevicesOf(text); got != nil || !hasFiles {
			t.Errorf("%q: got %q, %v", text, got, hasFiles)
		}
	}
	if _, hasFiles := DevicesOf(LateWritesText + "/nfs can damage the next holder's files"); hasFiles {
		t.Error("an accepted risk counts as files")
	}
}

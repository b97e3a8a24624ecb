package fact

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/internal/rules/warning"
)

// The texts are spelled out, because released programs send exactly these.
func TestTextsOfReleasedProgramsBecomeFacts(t *testing.T) {
	const files = "late writes to /nfs keep the lock after a kill (file system "
	unknown := Writes{Kind: WritesNamed, Incomplete: true}
	for texts, want := range map[Texts]Facts{
		{}:                  {},
		{KeptBy: "cc1 (7)"}: {Kept: KeptLeftovers},
		{KeptBy: "a child or daemon of its program"}:                       {Kept: KeptChild},
		{KeptBy: "its command and container db"}:                           {Kept: KeptOutside},
		{KeptBy: "writes that a file server has not confirmed, which may"}: {Kept: KeptWrites},
		{PinnedBy: "sudo (pid 7)"}:                                         {Pin: PinProcess},
		{PinnedBy: "writes to /nfs/a"}:                                     {Pin: PinWrites, Writes: Writes{Kind: WritesSeen, Path: "/nfs/a", Incomplete: true}},
		{PinnedBy: "writes to /nfs", Warning: files + "0:53)"}:             {Pin: PinWrites, Writes: Writes{Kind: WritesNamed, Path: "/nfs", Mounts: []Mount{{Device: "0:53"}}}},
		{Warning: "late writes to /nfs can damage"}:                        {Writes: Writes{Kind: WritesRisked}},
		// A part of the list would let the lock move after the sync of some file systems.
		{Warning: files + "0:53 0:5"}: {Writes: unknown},
		{Warning: files + "0:53 ?)"}:  {Writes: unknown},
		{Warning: files + ")"}:        {Writes: unknown},
	} {
		if got := (Facts{}).OrTexts(texts); !reflect.DeepEqual(got, want) {
			t.Errorf("%+v: got %+v, want %+v", texts, got, want)
		}
		stated := Facts{Kept: KeptCutShort, Pin: PinProcess, Writes: Writes{Kind: WritesRisked}}
		if got := stated.OrTexts(texts); !reflect.DeepEqual(got, stated) {
			t.Errorf("%+v has overruled the stated facts: %+v", texts, got)
		}
	}
}

func FuzzFilesTextIsReadBack(f *testing.F) {
	for _, path := range []string{"/nfs/site", "/a" + filesText + "9:9)", strings.Repeat("/ä", 500)} {
		f.Add(path)
	}
	f.Fuzz(func(t *testing.T, path string) {
		Facts{}.OrTexts(Texts{path, path, path})
		w := Writes{Kind: WritesNamed, Path: path, Mounts: []Mount{NewMount("0:53", path), NewMount("0:54", "")}}
		text := FilesText(w)
		got := Facts{}.OrTexts(Texts{Warning: "checkpoints fail; " + text}).Writes
		if w.Check() != nil || !slices.Equal(got.Devices(), []string{"0:53", "0:54"}) || len(text) > 300 || warning.KindOf("", text) != warning.Caveat {
			t.Errorf("%q: got %+v, %v", text, got, w.Check())
		}
	})
}

func TestNoMountIsDroppedInSilence(t *testing.T) {
	var w Writes
	for i := range MaxMounts + 1 {
		more := Writes{Kind: WritesSeen, Mounts: []Mount{{Device: fmt.Sprint("0:", i)}}}
		w = w.With(more).With(more).With(Writes{Kind: WritesRisked})
		if !w.KeepLock() || len(w.Mounts) != min(i+1, MaxMounts) || w.Incomplete != (i == MaxMounts) {
			t.Fatalf("after %d mounts: %+v", i+1, w)
		}
	}
	if w.Devices() != nil || !(Writes{}).With(Writes{Kind: WritesNamed}).Incomplete {
		t.Error("an incomplete list counts as complete")
	}
}

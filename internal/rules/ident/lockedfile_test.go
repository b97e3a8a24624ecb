package ident

import (
	"strings"
	"testing"
)

func FuzzLockedFileOf(f *testing.F) {
	for _, owner := range []string{"w1+flock.65024.12_4711_ann", "w1+fcntl.0.1_4711_ann", "w1+12.34_4711_ann", "w1+flock.1_2_ann", "w1+flock.01.2_3_ann", "ann+friends", ""} {
		f.Add(owner)
	}
	f.Fuzz(func(t *testing.T, owner string) {
		file := LockedFileOf(owner)
		if file == (LockedFile{}) {
			return
		}
		marked := "w1" + file.Mark() + "_4711_ann"
		if !strings.Contains(owner, file.Mark()) || LockedFileOf(marked) != file || UserOf(marked) != "ann" || Subshells(marked) != nil {
			t.Errorf("%q gives %+v", owner, file)
		}
	})
}

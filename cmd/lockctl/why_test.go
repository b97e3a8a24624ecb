package main

import (
	"testing"

	"github.com/lockerd/lockerd/internal/holding/locker"
)

func TestRootOfAnotherHostIsNotYou(t *testing.T) {
	for _, c := range []struct {
		owner, suffix string
		want          bool
	}{
		{"far.example_7_ann", "_ann", true},
		{"far.example_7_root", "_root", false},
		{locker.FQDN() + "_7_root", "_root", true},
		{locker.FQDN() + "_7_ann", "_root", false},
	} {
		if got := isYours(c.owner, c.suffix); got != c.want {
			t.Errorf("%s for %s: got %v, want %v", c.owner, c.suffix, got, c.want)
		}
	}
}

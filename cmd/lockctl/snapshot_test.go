package main

import (
	"strings"
	"testing"
	"time"
)

func TestBackupOfTheFutureHasNoAge(t *testing.T) {
	for offset, want := range map[time.Duration]string{-time.Hour: " ago)", time.Hour: "the age is not known)"} {
		if got := timeAndAge(time.Now().Add(offset)); !strings.HasSuffix(got, want) {
			t.Errorf("%v from now: got %q, want the end %q", offset, got, want)
		}
	}
}

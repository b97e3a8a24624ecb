package apart

import (
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestNewProcessAvoidsTheReservedIDs(t *testing.T) {
	for _, tt := range []struct {
		reserved []int
		want     int
	}{
		{nil, 1},
		{[]int{5000, 7, 5001}, 5001},
		{[]int{32700, 32400, 2, 900}, 900},
		{[]int{32767, 32767}, 1},
		{[]int{4000000, 32700, 40}, 40}, // from a host with a higher limit
	} {
		got := beforeFreeIDs(tt.reserved, 32768)
		if got != tt.want {
			t.Errorf("beside %v, the ids begin after %d, want %d", tt.reserved, got, tt.want)
		}
	}
}

func TestNegativeOffsetHasPositiveNanoseconds(t *testing.T) {
	got := offsetLine(unix.CLOCK_MONOTONIC, -1250*time.Millisecond)
	if got != "1 -2 750000000\n" {
		t.Errorf("got %q", got)
	}
}

func TestScriptStopsAtItsFirstFailureAndNamesIt(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{"/before", "/after"} {
		err := os.WriteFile(dir+name, nil, 0o600)
		if err != nil {
			t.Fatal(err)
		}
	}
	s := &script{}
	s.write(dir+"/before", "written")
	s.write(dir+"/missing", "written")
	s.write(dir+"/after", "written")
	_, err := s.start()
	if errors.Is(err, unix.ENOSYS) {
		t.Skip("this host has no clone3")
	}
	if !errors.Is(err, os.ErrNotExist) || !strings.Contains(err.Error(), "open "+dir+"/missing") {
		t.Errorf("got the error %v, want one that names the missing file", err)
	}
	before, _ := os.ReadFile(dir + "/before")
	after, _ := os.ReadFile(dir + "/after")
	if string(before) != "written" || len(after) > 0 {
		t.Errorf("the files have %q and %q, want a text only in the first", before, after)
	}
}

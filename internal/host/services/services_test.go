package services

import (
	"strings"
	"testing"
)

func TestFind(t *testing.T) {
	const file = `
# lockerd 1/tcp
lockerd		1851/udp
locker	5/tcp	lockerd-not
lockerd		1951/tcp	lockd ipclocker # the lock server
lockerd		1952/tcp
Site-Locks	7000/tcp
broken
bad	x/tcp	alias
large	65536/tcp
`
	for name, want := range map[string]uint16{
		"lockerd": 1951, "ipclocker": 1951, "locker": 5, "Site-Locks": 7000, "site-locks": 0,
		"alias": 0, "1951/tcp": 0, "broken": 0, "large": 0, "none": 0, "": 0,
	} {
		if got := find(strings.NewReader(file), "tcp", name); got != want {
			t.Errorf("%q: got port %d, want %d", name, got, want)
		}
	}
	if got := find(strings.NewReader(file), "udp", "lockerd"); got != 1851 {
		t.Errorf("udp: got port %d, want 1851", got)
	}
}

func TestPortKnowsServicesOfGo(t *testing.T) {
	if got := Port(t.Context(), "tcp", "http"); got != 80 {
		t.Errorf("http: got port %d, want 80", got)
	}
}

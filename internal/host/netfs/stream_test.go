package netfs

import (
	"testing"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

func TestOnlyOwnDisksArePrivate(t *testing.T) {
	for _, c := range []struct {
		kind, root, point   string
		onHost, inContainer bool
	}{
		{"ext4", "/", "/", true, true},
		{"overlay", "/", "/", true, true},
		{"tmpfs", "/", "/run", true, true},
		{"xfs", "/", "/var/log", true, false},
		{"ext4", "/volumes/dumps", "/dumps", true, false},
		{"tmpfs", "/dumps", "/dumps", true, false},
		{"nfs4", "/", "/", false, false},
		{"gfs2", "/", "/shared", false, false},
		{"", "", "", false, false},
	} {
		m := procfs.Mount{Type: c.kind, Root: c.root, Point: c.point}
		if isPrivate(m, true) != c.onHost || isPrivate(m, false) != c.inContainer {
			t.Errorf("%+v: got %v on a host, and %v in a container", c, isPrivate(m, true), isPrivate(m, false))
		}
	}
}

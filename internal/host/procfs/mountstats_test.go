package procfs

import (
	"maps"
	"strings"
	"testing"
)

const mountStats = "device proc mounted on /proc with fstype proc\n" +
	"device filer:/ mounted on /my\\040data with fstype nfs4 statvers=1.1\n" +
	"\topts:\trw,vers=4.2\n\tnfsv4:\tbm0=0xfdffbfff,bm1=0x40f9be3e,bm2=0x760803,acl=0x3,sessions\n\tper-op statistics\n" +
	"\t        READ: 9 9 0 1 2 3 4 5 7\n\t       WRITE: 9 9 0 1 2 3 4 5 2\n\t      COMMIT: 9 9 0 1 2 3 4 5 1\n" +
	"\tLAYOUTCOMMIT: 9 9 0 1 2 3 4 5 7\n\n" +
	"device filer:/a mounted on /healthy with fstype nfs statvers=1.1\n\t       WRITE: 9 9 0 1 2 3 4 5 0\n\n" +
	"device filer:/b mounted on /old-kernel with fstype nfs statvers=1.1\n\t       WRITE: 9 9 0 1 2 3 4 5\n"

func TestFailedWritesAreCountedForEachMount(t *testing.T) {
	got, want := parseNFSMounts(mountStats), map[string]NFSMount{"/my data": {3, true}, "/healthy": {}}
	if !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func FuzzParseFailedWrites(f *testing.F) {
	f.Add(mountStats)
	f.Fuzz(func(t *testing.T, text string) {
		got := parseNFSMounts(text)
		if len(got) > strings.Count(text, " mounted on ") {
			t.Errorf("more counts than mounts: %v", got)
		}
	})
}

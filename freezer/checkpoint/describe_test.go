package checkpoint

import (
	"testing"
	"time"
)

// A job may have files open in directories that are cleaned up automatically, such as /tmp.
// Advice warns about these files, because a restart needs them.
func TestAdviceNamesTemporaryFiles(t *testing.T) {
	now := time.Now()
	for want, files := range map[string][]File{
		"": {{Path: "/home/ann/a", Modified: now}, {Path: "/tmp/deleted"}, {Path: "/tmpfile", Modified: now}},
		"a restart needs /tmp/sortA, /dev/shm/b: keep them from being cleaned up, or have the job use another directory, for example by setting TMPDIR": {
			{Path: "/tmp/sortA", Modified: now}, {Path: "/dev/shm/b", Modified: now},
		},
		`a restart needs /tmp/\x1b[31m, /tmp/b, /tmp/c and 1 more: keep them from being cleaned up, or have the job use another directory, for example by setting TMPDIR`: {
			{Path: "/tmp/\x1b[31m", Modified: now}, {Path: "/tmp/b", Modified: now}, {Path: "/tmp/c", Modified: now}, {Path: "/var/tmp/d", Modified: now},
		},
	} {
		if got := (&Manifest{Files: files}).Advice(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

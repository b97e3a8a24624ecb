package checkpoint

import (
	"errors"
	"fmt"
	"os"
	"syscall"
	"testing"
)

// A link such as /dev/stdout is never replaced, even if its descriptor is closed or is a regular
// file. An ordinary link to a regular file is replaced.
func TestLinkToADescriptorIsNotReplaced(t *testing.T) {
	t.Parallel()
	c := needCRIU(t)
	j := startRole(t, "count")
	for name, to := range map[string]string{
		"stdout":   fmt.Sprintf("/proc/%d/fd/1", j.pid()), // the regular file "out"
		"closed":   fmt.Sprintf("/proc/%d/fd/999", j.pid()),
		"fd":       fmt.Sprintf("/proc/%d/fd", j.pid()),
		"indirect": "stdout",
		"by-fd":    "fd/1",
		"ordinary": "out",
	} {
		if err := os.Symlink(to, j.path(name)); err != nil {
			t.Fatal(err)
		}
	}
	save := func(o Order) error {
		o.Target, o.CRIU, o.NoSync = Tree(j.pid()), c, true
		_, err := Checkpoint(t.Context(), o)
		return err
	}
	for _, name := range []string{"indirect", "by-fd", "closed", "stdout"} {
		link := j.path(name)
		for role, o := range map[string]Order{"file": {File: link}, "backup": {File: j.path("ordinary"), Backup: link}} {
			err := save(o)
			if _, gone := os.Readlink(link); !errors.Is(err, syscall.EINVAL) || gone != nil {
				t.Errorf("%s as the %s: got error %v, and %v from reading the link; want %v, and the link", name, role, err, gone, syscall.EINVAL)
			}
		}
	}
	// Only the last part of a path is replaced, so its directory may be reached through /proc.
	if err := save(Order{File: fmt.Sprintf("/proc/%d/cwd/ordinary", j.pid())}); err != nil {
		t.Errorf("ordinary link: %v", err)
	}
}

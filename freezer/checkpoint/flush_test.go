package checkpoint

import (
	"errors"
	"strings"
	"syscall"
	"testing"
)

func TestBrokenFileSystemFailsOnlyTheJobsThatUseIt(t *testing.T) {
	disk := t.TempDir()
	fails := func(int) error { return syscall.EIO }
	broken, err := flushFileSystems(t.Context(), nil, []string{disk}, fails)
	advice := (&Manifest{risks: risks{broken: broken}}).Advice()
	if err != nil || !strings.Contains(advice, disk) {
		t.Errorf("unused: got %v and the advice %q, want only advice that names it", err, advice)
	}
	_, err = flushFileSystems(t.Context(), []string{t.TempDir()}, []string{disk}, fails)
	if !errors.Is(err, syscall.EIO) {
		t.Errorf("used: got %v, want EIO", err)
	}
}

package checkpoint

import (
	"errors"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
)

// Several checkpoints to the same path begin at once, and find the unfinished file of a killed
// process. At most one of them may replace this file.
func TestOnlyOneCheckpointWritesTheUnfinishedFile(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("only root can write files for other users")
	}
	u := &User{}
	path := filepath.Join(t.TempDir(), "x")
	for range 200 {
		if err := os.WriteFile(path+partSuffix, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		var files [8]*userFile
		var all sync.WaitGroup
		for i := range files {
			all.Go(func() {
				f, err := u.create(path)
				if err != nil && !errors.Is(err, syscall.EBUSY) {
					t.Errorf("got the error %v, want EBUSY", err)
				}
				files[i] = f
			})
		}
		all.Wait()
		writers := 0
		for _, f := range files {
			if f != nil {
				writers++
				f.discard()
				f.close()
			}
		}
		if writers > 1 {
			t.Fatalf("%d checkpoints write the unfinished file at once, want at most 1", writers)
		}
	}
}

// If the sync of the directory fails, discard is called for a file that already has its final
// name. By then, the name of the unfinished file can belong to the next checkpoint.
func TestDiscardKeepsTheFileOfTheNextCheckpoint(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("only root can write files for other users")
	}
	u := &User{}
	path := filepath.Join(t.TempDir(), "x")
	first, err := u.create(path)
	if err != nil {
		t.Fatal(err)
	}
	defer first.close()
	if err := first.publish(false); err != nil {
		t.Fatal(err)
	}
	next, err := u.create(path)
	if err != nil {
		t.Fatal(err)
	}
	defer next.close()
	first.discard()
	if err := next.publish(false); err != nil {
		t.Errorf("the next checkpoint lost its unfinished file: %v", err)
	}
}

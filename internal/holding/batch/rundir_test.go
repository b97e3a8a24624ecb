package batch

import (
	"os"
	"path/filepath"
	"testing"
)

func TestRunDirIsRefusedIfOthersCouldChangeIt(t *testing.T) {
	parent := t.TempDir()
	own, open, link := filepath.Join(parent, "own"), filepath.Join(parent, "open"), filepath.Join(parent, "link")
	for _, err := range []error{os.Mkdir(open, 0o700), os.Chmod(open, 0o777), os.Symlink(parent, link)} {
		if err != nil {
			t.Fatal(err)
		}
	}
	for path, accepted := range map[string]bool{own: true, open: false, link: false} {
		dir, err := openOwnDir(path)
		if (err == nil) != accepted {
			t.Errorf("%s: got the error %v, want it accepted: %v", path, err, accepted)
		}
		_ = dir.Close()
	}
}

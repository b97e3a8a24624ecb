package threads

import (
	"os"
	"path/filepath"
	"testing"
)

func TestTheTightestCgroupDecides(t *testing.T) {
	for groups, below := range map[string]string{"0::/user/job\n": "", "8:pids:/user/job\n0::/\n": "pids"} {
		root := t.TempDir()
		for file, text := range map[string]string{
			"user/pids.max": "100\n", "user/pids.current": "90\n", "user/job/pids.max": "max\n", "user/job/pids.current": "8\n",
		} {
			file = filepath.Join(root, below, file)
			err := os.MkdirAll(filepath.Dir(file), 0o755)
			if err == nil {
				err = os.WriteFile(file, []byte(text), 0o644)
			}
			if err != nil {
				t.Fatal(err)
			}
		}
		if !cgroupsHaveRoom(root, groups, 10) || cgroupsHaveRoom(root, groups, 11) {
			t.Errorf("%q: want room for 10 tasks, and not for 11", groups)
		}
		if !cgroupsHaveRoom(root, "", 11) {
			t.Error("a process without a cgroup has no room")
		}
	}
}

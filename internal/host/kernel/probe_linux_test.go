package kernel

import (
	"os"
	"testing"
	"testing/fstest"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

func TestOnlyANameInWchanShowsAWait(t *testing.T) {
	running := &fstest.MapFile{Data: []byte("0")}
	for name, c := range map[string]struct {
		files fstest.MapFS
		want  bool
	}{
		"no file":           {fstest.MapFS{"task/1/stat": {}}, false},
		"always 0":          {fstest.MapFS{"task/1/wchan": running, "task/2/wchan": running}, false},
		"one thread sleeps": {fstest.MapFS{"task/1/wchan": running, "task/2/wchan": {Data: []byte("ep_poll")}}, true},
	} {
		dir := t.TempDir()
		err := os.CopyFS(dir, c.files)
		if err != nil {
			t.Fatal(err)
		}
		if got := showsWaits(procfs.Dir(dir)); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

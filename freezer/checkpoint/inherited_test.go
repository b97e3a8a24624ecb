package checkpoint

import (
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testwait"
)

// startWithInheritedFile starts a job that has inherited a file as descriptor 3. It prints "late" there when the file "go" exists.
func startWithInheritedFile(t *testing.T) (j *job, out *os.File, info fs.FileInfo) {
	t.Helper()
	needCRIU(t)
	out, err := os.Create(filepath.Join(t.TempDir(), "results"))
	if err == nil {
		info, err = out.Stat()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = out.Close() })
	cmd := exec.Command("sh", "-c", "echo early >&3; echo begun; until [ -e go ]; do sleep 0.05; done; echo late >&3; "+counting)
	cmd.ExtraFiles = []*os.File{out}
	return startJob(t, cmd), out, info
}

func TestJobContinuesBehindANeighbourThatWroteDuringItsCheckpoint(t *testing.T) {
	t.Parallel()
	j, out, info := startWithInheritedFile(t)
	var neighbour sync.WaitGroup
	saved, lines := make(chan struct{}), 0
	neighbour.Go(func() {
		for ; ; lines++ {
			select {
			case <-saved:
				return
			case <-time.After(time.Millisecond):
				_, _ = out.WriteString("neighbour\n")
			}
		}
	})
	file, _ := j.save(t, func(o *Order) { o.Fingerprint, o.Inherited = true, []fs.FileInfo{info} })
	close(saved)
	neighbour.Wait()
	runIn(t, j.dir, "touch go")
	restart(t, Plan{File: file})
	j.awaitProgress(t)
	got, err := os.ReadFile(out.Name())
	if want := "early\n" + strings.Repeat("neighbour\n", lines) + "late\n"; err != nil || string(got) != want {
		t.Errorf("got %d bytes that end with %q, and error %v; want all %d lines of the neighbour, and then the job's", len(got), got[max(0, len(got)-20):], err, lines)
	}
}

// Earlier releases did not mark inherited output, but the caller of the restart may have the file too.
func TestOutputOfTheCallerIsNotCutAfterAnOlderCheckpoint(t *testing.T) {
	t.Parallel()
	j, out, _ := startWithInheritedFile(t)
	file, _ := j.save(t, func(o *Order) { o.Fingerprint = true })
	runIn(t, j.dir, "touch go; printf 'dead\\nneighbour\\n' >>"+out.Name())
	restart(t, Plan{File: file, Repeats: true, Streams: [3]*os.File{1: out}})
	var got []byte
	testwait.Until(t, "the job's line over that of its dead run", func() bool {
		got, _ = os.ReadFile(out.Name())
		return string(got) == "early\nlate\nneighbour\n"
	}, func() string { return string(got) })
}

package checkpoint

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/host/procfs"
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

// Advice names each file once, with the first reason that applies.
func TestAdviceNamesLocalFilesAndPipes(t *testing.T) {
	m := &Manifest{risks: risks{tmpdirs: []string{"/scratch/7"}, local: []string{"/scratch/7/a", "/var/b"}, pipes: []int{3, 9}}}
	for _, path := range []string{"/scratch/7/a", "/scratch/77", "/var/b"} {
		m.Files = append(m.Files, File{Path: path, Modified: time.Now()})
	}
	for _, want := range []string{"needs /scratch/7/a: keep the job's TMPDIR", "needs /var/b, which only this host has", "(descriptors: 3, 9)"} {
		if got := m.Advice(); !strings.Contains(got, want) {
			t.Errorf("got %q, want %q in it", got, want)
		}
	}
}

// A checkpoint finds the job's TMPDIR, even if it is relative and a symbolic link. It also
// finds a pipe that the job shares with an outside process.
func TestCheckpointCollectsItsAdvice(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	j := startScript(t, `mkdir real; ln -s real link; mkfifo f; exec 3<>f; TMPDIR=link setsid sh -c 'echo $$; exec sleep 1000' & wait`)
	j.await(t, "the job to execute sleep", func() bool {
		return procfs.Of(j.number()).Name() == "sleep" && len(tmpdirs([]process{{pid: j.number()}})) > 0
	})
	_, r := j.save(t, func(o *Order) { o.Target, o.Signal, o.NoSync = Tree(j.number()), 0, true })
	want, err := filepath.EvalSymlinks(j.path("real"))
	if got := r.Manifest.risks; err != nil || !slices.Equal(got.tmpdirs, []string{want}) || !slices.Equal(got.pipes, []int{3}) {
		t.Errorf("got %+v, error %v; want the directory %s and descriptor 3", got, err, want)
	}
}

// Files on a local disk are named only if the job writes them, and the checkpoint is elsewhere.
func TestLocalFilesAreNamedForASharedCheckpoint(t *testing.T) {
	dir := t.TempDir()
	files := []File{{Path: dir + "/written", Written: true}, {Path: dir + "/read"}, {Path: dir + "/shared", Written: true}}
	for _, f := range files {
		if err := os.WriteFile(f.Path, nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	files = append(files, File{Path: os.DevNull, Written: true})
	local := func(path string) bool { return filepath.Base(path) != "shared" }
	for in, want := range map[string][]string{"/shared": {dir + "/written"}, "/var": nil} {
		if got := localFiles(files, in, local); !slices.Equal(got, want) {
			t.Errorf("checkpoint in %s: got %q, want %q", in, got, want)
		}
	}
	if shm, proc := isLocal("/dev/shm"), isLocal("/proc"); !shm || proc {
		t.Errorf("/dev/shm is local: %v, /proc: %v; want true, false", shm, proc)
	}
}

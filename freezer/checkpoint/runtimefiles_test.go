package checkpoint

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

func succeed(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// startSource runs a source file with an interpreter.
func startSource(t *testing.T, interpreter, name, source string, args ...string) *job {
	t.Helper()
	needCRIU(t)
	path := filepath.Join(t.TempDir(), name)
	succeed(t, os.WriteFile(path, []byte(source), 0o600))
	return startJob(t, exec.Command(testenv.NeedProgram(t, interpreter), append([]string{path}, args...)...))
}

// removeRuntimeFiles makes this host look like another one.
func removeRuntimeFiles(t *testing.T, m *Manifest) {
	for _, f := range m.Runtime {
		succeed(t, os.RemoveAll(f.Path))
	}
}

// runToEnd creates the file for which the job waits, and expects the exit status 5.
func (j *job) runToEnd(t *testing.T, r *Job) {
	t.Helper()
	succeed(t, os.WriteFile(j.path("go"), nil, 0o600))
	j.await(t, "the job's last line", func() bool { return slices.Contains(j.lines(), "done") })
	if status, err := r.Wait(); err != nil || status.ExitStatus() != 5 {
		t.Errorf("got the status %#x, %v; want exit status 5. Output: %q", status, err, j.lines())
	}
}

func TestJavaRestartsWithoutItsCounterFile(t *testing.T) {
	j := startSource(t, "java", "J.java", `class J { public static void main(String[] a) throws Exception {
		System.out.println("up");
		while (!new java.io.File("go").exists()) Thread.sleep(10);
		System.gc(); System.out.println("done"); System.exit(5); } }`)
	file, report := j.save(t)
	m := report.Manifest
	if len(m.Runtime) != 1 || strings.Contains(m.Advice(), "hsperfdata") {
		t.Fatalf("saved %+v with the advice %q, want the counters and no advice about them", m.Runtime, m.Advice())
	}
	removeRuntimeFiles(t, m)
	first := restart(t, Plan{File: file})
	if counters, err := os.ReadFile(m.Runtime[0].Path); !strings.Contains(string(counters), "J.java") {
		t.Errorf("jps would not find the job: %v", err)
	}
	second := restart(t, Plan{File: file, NewPIDs: true})
	j.runToEnd(t, first)
	j.runToEnd(t, second)
}

// After the restart, new workers open the semaphores and the shared memory by their names.
const pythonPool = `
import multiprocessing, os, sys, time
from multiprocessing.shared_memory import SharedMemory
def read(name):
    memory = SharedMemory(name)
    return memory.buf[0]
if __name__ == "__main__":
    context = multiprocessing.get_context(sys.argv[1])
    memory, lock = SharedMemory(create=True, size=1), context.Lock()
    memory.buf[0] = 42
    with context.Pool(1, maxtasksperchild=2) as pool:
        print(pool.apply(os.getpid), flush=True)
        while not os.path.exists("go"):
            if os.path.exists("change") and lock.acquire(False):
                memory.buf[0] = 0
                print("changed", flush=True)
            time.sleep(0.01)
        good = lock.acquire(False) and pool.map(read, [memory.name] * 2, 1) == [42, 42]
    memory.unlink()
    print("done", flush=True)
    sys.exit(5 if good else 1)
`

func TestPythonPoolRestartsOnAnotherHost(t *testing.T) {
	for _, method := range []string{"fork", "spawn", "forkserver"} {
		t.Run(method, func(t *testing.T) {
			j := startSource(t, "/usr/bin/python3", "job.py", pythonPool, method)
			file, report := j.save(t)
			if advice := report.Manifest.Advice(); strings.Contains(advice, shmDir) {
				t.Errorf("got the advice %q for saved files", advice)
			}
			if method == "forkserver" && !slices.ContainsFunc(report.Manifest.Runtime, func(f RuntimeFile) bool { return f.Part == "" }) {
				t.Errorf("saved %+v, want the directory of the server's socket too", report.Manifest.Runtime)
			}
			removeRuntimeFiles(t, report.Manifest)
			t.Cleanup(func() { removeRuntimeFiles(t, report.Manifest) })
			j.runToEnd(t, restart(t, Plan{File: file}))
		})
	}
}

func TestRestartResetsSemaphoresUnlessTheyAreInUse(t *testing.T) {
	j := startSource(t, "/usr/bin/python3", "job.py", pythonPool, "spawn")
	file, report := j.save(t, func(o *Order) { o.Signal = 0 })
	t.Cleanup(func() { removeRuntimeFiles(t, report.Manifest) })
	succeed(t, os.WriteFile(j.path("change"), nil, 0o600))
	j.await(t, "the job to take its semaphore", func() bool { return slices.Contains(j.lines(), "changed") })
	if _, err := Restart(t.Context(), Plan{File: file, NewPIDs: true}); !errors.Is(err, syscall.EBUSY) || !strings.Contains(err.Error(), shmDir) {
		t.Fatalf("a second copy: got %v, want EBUSY with the file's name", err)
	}
	j.save(t, func(o *Order) { o.File = j.path("later.ckpt") }) // kills all processes at once, so none cleans up
	succeed(t, os.Remove(j.path("change")))
	j.runToEnd(t, restart(t, Plan{File: file}))
}

func TestSemaphoreSharedWithAnotherJobIsRefused(t *testing.T) {
	const source = `
import ctypes, os, sys, time
ctypes.CDLL(None).sem_open(sys.argv[1].encode(), os.O_CREAT, 0o600, 1)
print("up", flush=True)
time.sleep(600)`
	name := filepath.Base(filepath.Dir(t.TempDir()))
	t.Cleanup(func() { _ = os.Remove(shmDir + "/sem." + name) })
	j := startSource(t, "/usr/bin/python3", "job.py", source, name)
	other := startSource(t, "/usr/bin/python3", "job.py", source, name)
	_, err := Checkpoint(t.Context(), Order{Target: Tree(j.pid()), File: j.path("job.ckpt")})
	if want := fmt.Sprintf(`%s" with process %d,`, name, other.pid()); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want %q", err, want)
	}
}

func TestRuntimeFilesHarmNoOtherFile(t *testing.T) {
	testenv.NeedRoot(t, "only root can write files for other users")
	const owner = 54321
	own := func(_, path string) error {
		return errors.Join(os.WriteFile(path, []byte("existing"), 0o600), os.Chown(path, owner, owner))
	}
	foreign := func(_, path string) error {
		return errors.Join(own("", path), os.Chown(path, 1, 1), os.Chmod(path, 0o666))
	}
	for _, c := range []struct {
		name   string
		before func(other, path string) error
		want   string
		err    error
	}{
		{"sem.missing", nil, "saved", nil},
		{"sem.left", own, "saved", nil},
		{"sem.foreign", foreign, "existing", syscall.EEXIST},
		{"sem.symlink", os.Symlink, "existing", syscall.EEXIST},
		{"sem.link", os.Link, "existing", syscall.EEXIST},
		{"data.missing", nil, "saved", nil},
		{"data.left", own, "existing", nil},
		{"data.symlink", os.Symlink, "existing", syscall.EEXIST},
	} {
		dir := dirForAll(t)
		path, other := filepath.Join(dir, c.name), filepath.Join(dir, "other")
		succeed(t, own("", other), os.WriteFile(filepath.Join(dir, "part"), []byte("saved"), 0o600))
		if c.before != nil {
			succeed(t, c.before(other, path))
		}
		f := RuntimeFile{Path: filepath.Join(shmDir, c.name), UID: owner, GID: owner, Mode: 0o660, Part: "part"}
		var r runtimeRestore
		_, err := r.create([]RuntimeFile{f}, dir, []Relocation{{shmDir, dir}})
		r.finish(false)
		if got, _ := os.ReadFile(path); !errors.Is(err, c.err) || string(got) != c.want {
			t.Fatalf("%s: got %q, %v; want %q, %v", c.name, got, err, c.want, c.err)
		}
		if info, _ := os.Stat(path); c.want == "saved" && describeRuntimeFile(f.Path, info, f.Part) != f {
			t.Errorf("%s: got %+v, want the owner and mode of %+v", c.name, info.Sys(), f)
		}
	}
}

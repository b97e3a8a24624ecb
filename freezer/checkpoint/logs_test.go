package checkpoint

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// withLogs declares files as outputs that lockersh has given the job.
func withLogs(t *testing.T, paths ...string) func(*Order) {
	return func(o *Order) {
		for _, path := range paths {
			info, err := os.Stat(path)
			if err != nil {
				t.Fatal(err)
			}
			o.Inherited = append(o.Inherited, info)
		}
	}
}

func TestJobContinuesAfterItsLogsWereRotated(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	j := startScript(t, "umask 0; exec 3>>removed 4>>replaced; i=0; while sleep 0.05; do echo $((i += 1)); echo x >&3; echo x >&4; done")
	file, _ := j.save(t, withLogs(t, j.path("removed")))
	j.kill()
	runIn(t, j.dir, "rm removed replaced; echo new >replaced; chmod 640 replaced")
	warning := restart(t, Plan{File: file}).LogWarning()
	if !strings.Contains(warning, j.path("removed")) || strings.Contains(warning, j.path("replaced")) {
		t.Errorf("got the warning %q, want one that names only the missing file", warning)
	}
	j.awaitProgress(t)
	runIn(t, j.dir, `[ "$(head -n1 removed) $(head -n2 replaced | xargs) $(stat -c %a removed replaced | xargs)" = "x new x 666 640" ]`)
}

func TestFileThatOnlyAnotherHostHasIsNotCreated(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	if isShared(t.TempDir()) {
		t.Skip("the temporary directory is on a network file system")
	}
	j := startScript(t, "exec 3>>results; "+counting)
	file, _ := j.save(t, withLogs(t, j.path("results")))
	j.kill()
	moved := func(m *Manifest, _ string) error { m.Host = "other.invalid"; return nil }
	runIn(t, j.dir, "rm results")
	_, err := Restart(t.Context(), asFromElsewhere(t, file, moved))
	if err == nil || !strings.Contains(err.Error(), j.path("results")) || !strings.Contains(err.Error(), "other.invalid") {
		t.Fatalf("got %v, want an error that names the file and its host", err)
	}
	runIn(t, j.dir, "test ! -e results; : >results")
	restart(t, asFromElsewhere(t, file, moved))
	j.awaitProgress(t)
}

func TestUnknownFileSystemIsNotShared(t *testing.T) {
	for _, dir := range []string{"/proc", "/dev/shm", "/proc/missing/dir"} {
		if isShared(dir) {
			t.Errorf("%s counts as shared", dir)
		}
	}
}

func TestOnlyLogsAreCreated(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	j := startScript(t, "mkdir dir; exec 2>>results 3>>log 4>written 5>>read 6<read 7>>both 8>both 9>>dir/log; "+counting)
	file, _ := j.save(t, withLogs(t, j.path("log"), j.path("written"), j.path("read"), j.path("both"), j.path("dir/log")))
	j.kill()
	for _, name := range []string{"results", "written", "read", "both", "dir"} {
		runIn(t, j.dir, "rm -f log; mv "+name+" away")
		_, err := Restart(t.Context(), Plan{File: file})
		if err == nil || !strings.Contains(err.Error(), j.path(name)) {
			t.Fatalf("without %s: got %v, want an error that names it", name, err)
		}
		runIn(t, j.dir, "test ! -e log; test ! -e "+name+"; mv away "+name)
	}
}

func TestLogIsCreatedWithTheRightsOfTheJob(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	const user = 4100
	dir := t.TempDir()
	runIn(t, dir, "chmod 755 .. .; mkdir -m 777 logs")
	perl, err := exec.LookPath("perl")
	if err != nil {
		t.Skip(err)
	}
	// With all ids of another user, the checkpoint would need CAP_SYS_RESOURCE, which containers lack.
	j := startJob(t, exec.Command(perl, "-e", fmt.Sprintf(`syscall(%d, %d); open(L, ">>", shift) or die; $| = 1;
		for (;;) { print ++$i, "\n"; select(undef, undef, undef, 0.05) }`, unix.SYS_SETFSUID, user), dir+"/logs/log"))
	runIn(t, j.dir, "chmod 755 .; chmod 666 out")
	file, _ := j.save(t, withLogs(t, dir+"/logs/log"))
	j.kill()
	runIn(t, dir, "rm logs/log; chmod 755 logs")
	_, err = Restart(t.Context(), Plan{File: file})
	if err == nil || !strings.Contains(err.Error(), "logs/log") {
		t.Fatalf("in root's directory: got %v, want an error that names the log", err)
	}
	runIn(t, dir, "chmod 777 logs")
	restart(t, Plan{File: file})
	j.awaitProgress(t)
	info, err := os.Stat(dir + "/logs/log")
	if err != nil || info.Sys().(*syscall.Stat_t).Uid != user {
		t.Errorf("got %+v, %v; want a file of the user %d", info, err, user)
	}
}

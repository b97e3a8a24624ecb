package systest

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testfs"
	"github.com/lockerd/lockerd/systest/farm"
)

func TestSkippedCallFailsOnlyForAFileThatTheRunMayHaveWritten(t *testing.T) {
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNS) {
		return
	}
	must(t, syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, ""))
	must(t, syscall.Mount("tmpfs", "/var/lib", "tmpfs", 0, "")) // hides the machine's exports
	must(t, syscall.Mount("tmpfs", "/mnt", "tmpfs", 0, ""))
	for _, dir := range []string{"export", "shared", "unknown"} {
		must(t, os.Mkdir(filepath.Join("/mnt", dir), 0o700))
	}
	testfs.New(t, "/mnt/export", "/mnt/shared")
	testfs.NewWith(t, "/mnt/export", "/mnt/unknown", "subtype=novel")
	f := start(t, farm.Options{Agents: 1, Named: true})
	u, here, there := newUser(t, f), f.Nodes[0], f.Nodes[1]
	run := func(at *farm.Node, options string) {
		t.Helper()
		u.start(at, "lockersh "+options+" true").want(0, "")
	}
	skip := func(options, dir string, status int) {
		t.Helper()
		said := map[int]string{3: ".*has failed with status 3\n", 73: ".*has emptied its output file.*\n"}[status]
		u.start(here, "cd "+dir+"; echo old >log; touch -t 202001010000 log; lockersh --once 1h --quiet "+options+" echo again >log").want(status, said)
	}

	run(here, "--lock a --once 1h --job other")
	run(there, "--lock a --once 1h --job a")
	run(here, "--lock a")
	skip("--lock a --job a", "/mnt", 0)
	u.start(here, "lockctl jobs --lock a --check").expect(0, "")
	skip("--lock a --job a", "/mnt/shared", 73)
	skip("--lock a --job a", "/mnt/unknown", 73)
	skip("--lock a --job other", "/mnt", 73)

	u.start(there, "lockersh --lock failed --job failed --once 1h 'exit 3'").want(3, "")
	skip("--lock failed --job failed", "/mnt", 3)

	for at, status := range map[*farm.Node]int{here: 73, there: 0} {
		for _, options := range []string{"--lock running-" + at.Name + " --job running --once 1h", "--lock busy-" + at.Name} {
			_, end := u.hold(at, options)
			skip(options+" --try --busy-status 0", "/mnt", status)
			end()
		}
	}

	run(there, "--lock forgotten --job forgotten --once 1h")
	u.start(there, "for i in $(seq 10); do lockersh --lock forgotten true; done").want(0, "")
	skip("--lock forgotten --job forgotten", "/mnt", 73)

	u.start(here, "mkdir /var/lib/nfs; echo '/mnt *(rw)' >/var/lib/nfs/etab").want(0, "")
	skip("--lock a --job a", "/mnt", 73)
}

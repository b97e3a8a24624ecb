package systest

import (
	"cmp"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testjob"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

// postgresEnv names a directory into which Debian's packages of PostgreSQL were unpacked.
const postgresEnv = "SYSTEST_POSTGRES"

// The job is hard to pause: its user cannot trace sg, and each process of the database is a daemon in
// a session of its own.
func TestDatabaseBelowSgSurvivesAnOutageAndStopsBeforeTheNextJob(t *testing.T) {
	needJobPrograms(t)
	usr := filepath.Join(cmp.Or(os.Getenv(postgresEnv), "/"), "usr")
	found := must1(filepath.Glob(usr + "/lib/postgresql/*/bin/pg_ctl"))(t)
	if len(found) == 0 {
		testenv.Missing(t, "PostgreSQL")
	}
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET|syscall.CLONE_NEWIPC) { // a killed server leaves shared memory behind
		return
	}
	f := newJobFarm(t, farm.Options{Servers: 3, Agents: 1}, jobLock)
	f.install("testdata/holders/database")
	f.asRoot(f.host, `mkdir /run/usr; mount -n --bind "$1" /run/usr`, usr) // it may be in a private directory
	first := f.startFirst(testjob.Spec{
		Lock:  jobLock,
		Shape: testjob.Shape{Command: []string{"sg", "project", "-c", "database"}},
		Env:   []string{"POSTGRES=/run/usr" + strings.TrimPrefix(filepath.Dir(found[0]), usr)},
	})
	commits := isTrue(func() bool { return takesSteps(first) })
	testwait.Within(t, 2*time.Minute, "the database to commit", commits)
	const checksums = `find ../first/data -type f -exec cksum {} + | sort`
	next := f.queueNext(jobLock, testjob.Shape{Command: []string{"sh", "-c", checksums + " >checksums"}})

	f.killServers()
	time.Sleep(failoverTime)
	testwait.Within(t, time.Minute, "the database to pause", isTrue(func() bool { return !takesSteps(first) }))
	f.startServers()
	testwait.Within(t, time.Minute, "the database to commit again", commits)
	if next.Started() {
		t.Fatal("the outage has moved the lock")
	}

	f.cutHost()
	testwait.Within(t, time.Minute, "the next job to run", isTrue(func() bool { return next.Started() && next.Exit() != nil }))
	if takesSteps(first) {
		t.Error("the database commits beside the next job")
	}
	f.healHost()
	testwait.Within(t, time.Minute, "the first job to end", isTrue(func() bool { return first.Exit() != nil }))
	if first.Exit().ExitCode() != 76 {
		t.Errorf("the first job has ended with %v, want status 76", first.Exit())
	}
	must(t, f.host.Run(first.Shell(`! pgrep -a postgres`)))
	must(t, f.host.Run(next.Shell(`grep -q pg_wal checksums && `+checksums+` | diff checksums -`)))
	overlaps := must1(f.site.Overlaps(jobLock))(t)
	if len(overlaps) > 0 {
		t.Errorf("two jobs ran under one lock: %q", overlaps)
	}
}

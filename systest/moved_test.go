package systest

import (
	"math"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/test/testjob"
)

// The holders of docs/reference/guarantees.md that need CRIU.
const (
	withCheckpoints = `exec lockersh --lock $LOCK --checkpoint . --checkpoint-trust -- "$@"`

	// asMovedJob begins its work after the move. It then stands for the job's new lockersh, and ends like it.
	asMovedJob = `lockersh --lock $LOCK --checkpointable -- sh -c 'touch ready; until [ -e moved ]; do sleep 0.1; done; exec "$@"' sh "$@" &
		until [ -e restarted ]; do [ -e refused ] && kill $! && exit 69; sleep 0.1; done
		pgrep -f '^lockersh --keep-moved-job' >pid; touch moved
		until [ -e saved.status ]; do sleep 0.1; done; exit $(cat saved.status)`

	// moveJob runs on a server's host. The job stays on its host, so its pids must become free first.
	moveJob = `until [ -e ready ]; do sleep 0.1; done
		lockctl checkpoint --lock $LOCK --suspend --file $PWD/saved || exec touch refused
		for try in 1 2 3; do lockctl restart --node a1 --trust --file $PWD/saved && exec touch restarted; sleep 1; done`
)

func (f *jobFarm) installCheckpoints() {
	// Inherited descriptors may belong to mounts that CRIU cannot find.
	must(f.t, unix.CloseRange(3, math.MaxUint32, unix.CLOSE_RANGE_CLOEXEC))
	f.install(filepath.Join(filepath.Dir(lockersh), "lockersh-checkpoint"))
}

// allowCheckpoints makes a job root's, and names CRIU to it.
func allowCheckpoints(spec *testjob.Spec) {
	spec.Shape.Root = true
	spec.Env = append(spec.Env, "LOCKERD_CRIU="+os.Getenv("LOCKERD_CRIU"))
}

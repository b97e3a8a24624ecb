package systest

import (
	"os"
	"testing"

	"github.com/lockerd/lockerd/systest/farm"
)

// The table's tests cover the 30 s from the note to the alarm.
func TestWorkersOfAKilledPythonProgramAreCutShort(t *testing.T) {
	t.Parallel()
	d := pythonDesk(t, "os")
	if !kernelTellsExits(t) {
		t.Skip("the kernel does not tell how another process has ended")
	}
	f := d.start(farm.Options{Servers: 1})
	awaitLatestFormat(t, f)
	d.use(f.Nodes[0])
	must(t, os.WriteFile(d.path("forks.py"), []byte(`import lockerd, os, sys, time
with lockerd.Lock(sys.argv[1]):
    if os.fork() == 0:
        while os.path.exists("go-on"):
            time.sleep(0.1)
    elif sys.argv[1] == "killed":
        os.kill(os.getpid(), 9)
    os._exit(0)
`), 0o644))
	d.expect(0, "", `cp "$SOURCE/lockerd.py" .; touch go-on; for lock in killed daemon; do "$PYTHON" forks.py $lock >/dev/null 2>&1 || :; done`)
	d.awaitOutput(`"kept_for": *"cut_short"`, "lockctl locks --json --lock killed")
	d.awaitOutput(`"kept_for": *"leftovers"`, "lockctl locks --json --lock daemon")
	d.expect(0, "", "rm go-on")
	d.awaitOutput("Nothing is held", "lockctl locks")
}

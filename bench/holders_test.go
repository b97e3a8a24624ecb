//go:build jepsen

package versus

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/jepsen/internal/run"
)

func TestMain(m *testing.M) {
	os.Exit(sandboxed(m))
}

func sandboxed(m *testing.M) int {
	commands := map[string]func([]string) error{IncrementCommand: Increment, HoldCommand: Hold, StampCommand: Stamp}
	if len(os.Args) > 1 && commands[os.Args[1]] != nil { // a lock client runs this program as its command
		if err := commands[os.Args[1]](os.Args[2:]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			return 1
		}
		return 0
	}
	if run.Inside() {
		if _, _, err := run.Enter(); err != nil {
			fmt.Fprintln(os.Stderr, err)
			return 1
		}
		return m.Run()
	}
	if os.Geteuid() != 0 {
		return m.Run()
	}
	code, err := run.Sandbox(os.Stdout, os.Args[1:]...)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return code
}

// prepared builds the product. It leaves etcd out.
func prepared(t *testing.T) Programs {
	t.Helper()
	if !run.Inside() {
		t.Skip("creating namespaces needs root")
	}
	if err := Prepare(); err != nil {
		t.Fatal(err)
	}
	p := Programs{Dir: testenv.Programs(t, "lockerd", "lockersh")}
	p.Lockerd, p.Lockersh = filepath.Join(p.Dir, "lockerd"), filepath.Join(p.Dir, "lockersh")
	var err error
	if p.Self, err = os.Executable(); err != nil {
		t.Fatal(err)
	}
	return p
}

// patience is the time limit of a test. The tests take seconds on an idle machine.
const patience = 8 * time.Minute

// TestCounterWithAndWithoutALock: lockersh loses no update when a holder is stopped. Without a
// lock many updates are lost, so the test is able to see losses.
func TestCounterWithAndWithoutALock(t *testing.T) {
	c := Counter{Processes: 4, Times: 4, Pauses: 1, TTL: 2 * time.Second, Pause: 2500 * time.Millisecond}
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	r, err := c.Run(ctx, prepared(t))
	if err != nil {
		t.Fatal(err)
	}
	if err := r.Print(os.Stdout); err != nil {
		t.Error(err)
	}
	if v, why := r.Verdict(); v != Pass {
		t.Errorf("verdict %v: %s", v, why)
	}
	product, control, _ := r.find()
	if product.Paused.Seconds < c.Pause.Seconds() {
		t.Errorf("the run took %.1f s, want at least the pause of %v", product.Paused.Seconds, c.Pause)
	}
	// The stopped process overwrites what all others wrote meanwhile. That is most of the
	// updates.
	if control.Paused.Lost == 0 {
		t.Errorf("without a lock and with a pause no update was lost, want some: %+v", control.Paused)
	}
	if last := r.Columns[len(r.Columns)-1]; last.Missing != notInstalled {
		t.Errorf("the column of etcd is %+v, want it not installed", last)
	}
}

func TestNextCommandStartsSoonAfterADeath(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	r, err := Death{Runs: 2, TTLs: []time.Duration{2 * time.Second}}.Run(ctx, prepared(t))
	if err != nil {
		t.Fatal(err)
	}
	if v, why := r.Verdict(); v != Pass {
		t.Errorf("verdict %v: %s", v, why)
	}
	for i, row := range r.Systems[0].Rows {
		if row.Runs != 2 || row.P50 <= 0 || row.Max > 2000 {
			t.Errorf("%s killed: got %+v, want 2 runs and the next command within 2 s", victims[i].name, row)
		}
	}
}

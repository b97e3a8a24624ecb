package systest

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/systest/farm"
)

// This file checks that each client makes its requests inside a hold known as steps.

func TestDrainAndPauseSpareTheStepsOfEachClient(t *testing.T) {
	t.Parallel()
	d := pythonDesk(t, "sys")
	needInterpreters(t, "node")
	node := start(t, farm.Options{}).Nodes[0]
	d.use(node)
	d.env = append(d.env, "LOCKERD_ADMIN="+node.Admin())
	for _, file := range []string{nodeClient, "../client/python/lockerd.py", "../client/shell/lockerd.sh", "testdata/languages/steps.sh"} {
		must(t, os.WriteFile(d.path(filepath.Base(file)), must1(os.ReadFile(file))(t), 0o600))
	}
	d.expect(0, `^lockersh\nnode\npython\nreserve\nshell\nsubshell\n$`, "lockersh --lock nightly -- sh -e steps.sh")
	d.expect(75, "drained", "lockersh --lock a --try true")
}

// Each holder runs stop.sh inside its hold, and then takes locks. No LOCKER_HOLDS names that hold.
func TestDrainAndPauseSpareTheStepsOfEachHolder(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ needs, command, want string }{
		"script": {"sh", `lockersh --lock job --for $$; sh stop.sh; lockersh --lock b --try --for $$; lockersh --lock c --try --for $$; echo nested
			lockersh --lock job --release; lockersh --lock b --release; lockersh --lock c --release
			lockersh --quiet --lock a --try true || echo outside`, "child\nnested\noutside\n"},
		"python": {"sh", `"$PYTHON" steps.py`, "child\nnested\nthread\nchild\ntask\nchild\nbeside\noutside\n"},
		"node":   {"node", "node steps.mjs", "child\nnested\nbeside\noutside\n"},
		"java":   {"javac", "javac -d . Lockerd.java Nested.java && java Nested", "child\nnested\nbeside\noutside\n"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := pythonDesk(t, "sys")
			needInterpreters(t, c.needs)
			node := start(t, farm.Options{}).Nodes[0]
			d.use(node)
			d.env = append(d.env, "LOCKERD_ADMIN="+node.Admin())
			copyPrograms(t, d.dir, "stop.sh", "steps.py", "steps.mjs", "Nested.java")
			must(t, os.WriteFile(d.path("lockerd.py"), must1(os.ReadFile("../client/python/lockerd.py"))(t), 0o600))
			d.expect(0, "^"+c.want+"$", c.command)
		})
	}
}

func TestStepsFollowTheFateOfTheirJob(t *testing.T) {
	t.Parallel()
	d := newDesk(t)
	d.use(start(t, farm.Options{}).Nodes[0])
	const begin = awaitFunction + `set +e; rm -f runs go last
		lockersh --lock nightly --job nightly -- sh -c '
			lockersh --lock lic --job first "touch runs; until [ -e go ]; do sleep 0.1; done" &
			until [ -e runs ]; do sleep 0.1; done; lockersh --lock lic --job last touch last; wait' >/dev/null 2>&1 & job=$!
		waits() { lockctl locks lic | grep -q waits; }; over() { ! lockctl locks | grep -q -e nightly -e lic; }; await waits
		`
	const failed = `; await over; for job in first last nightly; do lockctl jobs --job $job 2>&1 | grep -c FAILED; done; ls last 2>/dev/null; true`
	// The command is killed with its lockersh. The running step goes on, and keeps the job's lock.
	d.expect(0, "^0\n0\n1\n$", begin+`kill -9 $job; wait $job 2>/dev/null; while waits; do sleep 0.05; done; touch go`+failed)
	// The step that was running has left its work half done, so it has failed too.
	d.expect(0, "^1\n0\n1\n$", begin+`lockctl break nightly >/dev/null 2>&1`+failed)
}

func TestWaitingStepsAreCancelledWithAKilledOrBrokenJob(t *testing.T) {
	t.Parallel()
	d := newDesk(t)
	d.use(start(t, farm.Options{}).Nodes[0])
	const (
		tools = awaitFunction + `set +e; lockersh --lock lic --for $$; export step='lockersh --lock lic touch ran & wait'
			waits() { lockctl locks lic | grep -q waits; }; hasLeft() { ! waits; }
			`
		begin = ` >/dev/null 2>&1 & job=$!; await waits; `
		end   = `; await hasLeft; lockersh --lock lic --release; wait $job 2>/dev/null; ls ran 2>/dev/null; true`
	)
	d.expect(0, "^$", tools+`lockersh --lock killed -- sh -c "$step"`+begin+`kill $job`+end)
	d.expect(0, "^$", tools+`sh -c "lockersh --lock broken --for \$\$; $step"`+begin+`lockctl break --now broken >/dev/null 2>&1`+end)
}

func TestWaitForAnAncestorsHoldIsReported(t *testing.T) {
	t.Parallel()
	d := newDesk(t)
	d.use(start(t, farm.Options{Args: []string{"--long-wait", "1s"}}).Nodes[0])
	d.expect(0, "^ran\n$", awaitFunction+`lockersh --lock a --for $$; lockersh --lock a --reentrant echo ran 2>said &
		explains() { lockctl why a | grep -q "its ancestor, process $$"; }; fails() { lockctl status --check | grep -q 'of an ancestor'; }
		await grep -qs ancestor said; await explains; await fails; lockersh --lock a --release; wait`)
}

// The script is left with two holds that are younger than the drain, so nothing spares its last request.
func TestDrainThatHoldsBackARelativeOfAHolderSaysSo(t *testing.T) {
	t.Parallel()
	d := newDesk(t)
	node := start(t, farm.Options{}).Nodes[0]
	d.use(node)
	d.env = append(d.env, "LOCKERD_ADMIN="+node.Admin())
	d.expect(0, "^ran\n$", awaitFunction+`host=$(uname -n); lockersh --lock old --for $$; lockctl drain $host >/dev/null
		lockersh --lock b --for $$; lockersh --lock c --for $$; lockersh --lock old --release
		lockersh --quiet --lock step echo ran & lockctl drain $host --wait >/dev/null 2>said &
		fails() { lockctl status --check | grep -q 'same process tree'; }
		await grep -qs deadlock said; await fails; lockctl resume --node $host >/dev/null; wait`)
}

func TestDrainSparesTheNestedCallsOfGo(t *testing.T) {
	t.Parallel()
	d := newDesk(t)
	node := start(t, farm.Options{}).Nodes[0]
	d.use(node)
	d.env = append(d.env, "LOCKERD_ADMIN="+node.Admin())
	copyPrograms(t, d.dir, "stop.sh")
	c := must1(client.NewClient(client.Config{Hosts: []string{node.Client()}}))(t)
	defer c.Close()
	nothing := func(context.Context, *client.Hold) error { return nil }
	must(t, c.Do(t.Context(), "job", func(ctx context.Context, _ *client.Hold) error {
		d.expect(0, "^child\n$", "sh stop.sh")
		err := c.Do(t.Context(), "beside", nothing, client.Try())
		return errors.Join(err, c.Do(ctx, "nested", nothing, client.Try()))
	}))
	err := c.Do(t.Context(), "outside", nothing, client.Try())
	if !errors.Is(err, client.ErrBusy) {
		t.Errorf("a call after the hold got %v", err)
	}
}

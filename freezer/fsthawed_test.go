package freezer

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

// freezeByHand freezes a file system without a guard, as another program might. The returned
// function stillFrozen thaws the file system, and reports whether it was frozen until then.
func freezeByHand(t *testing.T, point string) (stillFrozen func() bool) {
	t.Helper()
	tellRescuer(t, "+"+point) // so that the rescuer (rescue_test.go) waits another rescueTime before it thaws
	mustRun(t, "fsfreeze", "-f", point)
	return func() bool {
		f, err := openFS(must(procfs.Self.Mounts()), point)
		if err != nil {
			t.Fatal(err)
		}
		defer f.close()
		return f.ioctl(fithaw) == nil
	}
}

// awaitEnd waits for a freeze to end without a thaw by its requester.
func awaitEnd(t *testing.T, g *Guard) {
	t.Helper()
	testwait.Until(t, "the end of the freeze", func() bool { return g.Err() != nil })
}

// If another program thaws a file system, its guard notices, and the freeze ends. If the other
// program then freezes the file system again, the guard leaves it frozen.
func TestFSThawByOthersEndsTheFreeze(t *testing.T) {
	needIsolation(t)
	var points []string
	var held []*Guard
	for _, fstype := range fsTypes {
		point := newFS(t, fstype)
		g, _ := mustFreeze(t, Order{Targets: []Target{FileSystem(point)}, Timeout: -1})
		points, held = append(points, point), append(held, g)
	}
	for _, point := range points {
		mustRun(t, "fsfreeze", "-u", point)
	}
	var stillFrozen []func() bool
	for i, g := range held {
		awaitEnd(t, g)
		if err := g.Err(); !errors.Is(err, ErrBroken) || !strings.HasSuffix(err.Error(), ": file system "+points[i]) {
			t.Errorf("%s: got %v, want %v with the path %s", fsTypes[i], err, ErrBroken, points[i])
		}
		stillFrozen = append(stillFrozen, freezeByHand(t, points[i]))
	}
	testwait.Until(t, "the guards' end", func() bool { return len(guardPIDs(t)) == 0 })
	awaitNoLeftovers(t)
	for i, point := range points {
		if s := query(t, point); !s.Frozen || s.By != nil {
			t.Errorf("%s: got %+v, want a freeze without a guard", fsTypes[i], s)
		}
		if !stillFrozen[i]() {
			t.Errorf("%s: the guard has thawed the freeze of another program", fsTypes[i])
		}
	}
}

// If another program thaws one file system of an order, the guard thaws the others. The file
// systems of other guards stay frozen.
func TestFSThawByOthersThawsTheRest(t *testing.T) {
	needIsolation(t)
	first, second, other := newFS(t, "btrfs"), newFS(t, "xfs"), newFS(t, "ext4")
	g, _ := mustFreeze(t, Order{Targets: []Target{FileSystem(first), FileSystem(second)}, Timeout: -1})
	beside, _ := mustFreeze(t, Order{Targets: []Target{FileSystem(other)}, Timeout: -1})
	mustRun(t, "fsfreeze", "-u", second)
	awaitEnd(t, g)
	if err := g.Err(); !errors.Is(err, ErrBroken) || !strings.HasSuffix(err.Error(), ": file system "+second) {
		t.Errorf("got %v, want %v with the path %s", err, ErrBroken, second)
	}
	if frozenFS(t, first) || frozenFS(t, second) {
		t.Error("a file system of the order is still frozen")
	}
	if s := query(t, other); !s.Frozen || s.By == nil || beside.Err() != nil {
		t.Errorf("the other guard's file system is not frozen: %+v, %v", s, beside.Err())
	}
	mustThaw(t, beside)
}

// If another program thaws the file system of a detached freeze, a process that has adopted the
// freeze learns why it ended. The file system can be frozen again at once.
func TestFSThawByOthersEndsADetachedFreeze(t *testing.T) {
	needIsolation(t)
	point := newFS(t, "xfs")
	s, err := FreezeFS(t.Context(), point, -1)
	if err != nil {
		t.Fatal(err)
	}
	g, err := Adopt("", s.ID)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := g.State(); err != nil { // the answer proves that the guard has accepted our connection
		t.Fatal(err)
	}
	mustRun(t, "fsfreeze", "-u", point)
	awaitEnd(t, g)
	if err := g.Err(); !errors.Is(err, ErrBroken) || !strings.Contains(err.Error(), point) {
		t.Errorf("got %v, want %v with the path %s", err, ErrBroken, point)
	}
	awaitNoLeftovers(t)
	if s, err := FreezeFS(t.Context(), point, -1); err != nil || s.Guard == 0 {
		t.Errorf("second freeze: got %+v, %v; want a guard", s, err)
	}
	if err := ThawFS(t.Context(), point); err != nil {
		t.Error(err)
	}
}

// If another program thaws the file system of an order, the order ends, and its cause says that
// the thaw came from this host.
func TestFSThawByOthersEndsTheOrder(t *testing.T) {
	needIsolation(t)
	x := must(NewExecutor(ExecutorConfig{FS: true}))
	point := newFS(t, "ext4")
	p, err := x.Prepare(t.Context(), 7, ActionFSFreeze, fmt.Appendf(nil, `{"mounts":[%q]}`, point), -1, 0)
	if err == nil {
		_, err = p.Freeze(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
	mustRun(t, "fsfreeze", "-u", point)
	testwait.Until(t, "the end of the order", func() bool { return p.Err() != nil })
	if p.Cause() != CauseLocal || !errors.Is(p.Err(), ErrBroken) || !strings.Contains(p.Err().Error(), point) {
		t.Errorf("got %q, %v; want %q, %v with the path %s", p.Cause(), p.Err(), CauseLocal, ErrBroken, point)
	}
	if err := x.Close(); err != nil {
		t.Error(err)
	}
	awaitNoLeftovers(t)
}

// A guard never mistakes its own thaw for another program's, even if it probes during the thaw.
// A probe allocates no memory, since a guard may probe for days.
func TestFSGuardKnowsItsOwnThaw(t *testing.T) {
	needIsolation(t)
	h := &fsHolding{}
	for _, fstype := range fsTypes {
		var options []string
		if fstype == "xfs" {
			options = []string{"inode32"}
		}
		point := newFS(t, fstype, options...)
		mounts := must(procfs.Self.Mounts())
		h.systems = append(h.systems, must(openFS(mounts, point)))
	}
	for _, by := range []string{"us", "others"} {
		if err := h.freeze(t.Context(), func(...entry) error { return nil }, &Report{}); err != nil {
			t.Fatal(err)
		}
		for _, f := range h.systems {
			n := testing.AllocsPerRun(50, func() {
				if frozen, err := f.probeIfOpen(); !frozen || err != nil {
					t.Errorf("%s is frozen: %v, %v; want true", f, frozen, err)
				}
			})
			if n != 0 && !testenv.Race {
				t.Errorf("%s: a probe makes %v allocations, want 0", f, n)
			}
		}
		said := make(chan string, 1)
		go func() { said <- h.await() }()
		want := ""
		if by == "others" {
			forceThaw(h.systems[1].path)
			want = h.systems[1].String()
		} else if err := h.thaw(); err != nil {
			t.Fatal(err)
		}
		if got := <-said; got != want {
			t.Errorf("thawed by %s: await returned %q, want %q", by, got, want)
		}
		if by == "others" {
			stillFrozen := freezeByHand(t, h.systems[1].path)
			if err := h.thaw(); err != nil {
				t.Fatal(err)
			}
			if !stillFrozen() {
				t.Error("the guard has thawed the freeze of another program")
			}
			if got := h.finish(); got != want {
				t.Errorf("finish returned %q, want %q", got, want)
			}
		}
		for _, f := range h.systems {
			if frozenFS(t, f.path) {
				t.Errorf("%s is still frozen", f)
			}
		}
		h.thawing.Store(false)
	}
}

package systest

import (
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testfs"
	"github.com/lockerd/lockerd/systest/farm"
)

// The outer lockersh kills the inner one, and no node can report that.
func TestAPinnedPartEndsWithTheJobThatKillsIt(t *testing.T) {
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	files := testfs.New(t, t.TempDir(), t.TempDir()).Point
	s := hostScene{t, start(t, farm.Options{Machines: true, Bare: 1}), t.TempDir()}
	awaitLatestFormat(t, s.Farm)
	s.now("lockctl slots gpu 2", "exit 0")
	pinned := "lockersh --failover 1h --files " + files
	part, other := pinned+" --lock gpu --reentrant --take 1 -- ", pinned+" --lock db -- "
	s.job(s.Bare[0], "old", "-v --lock gpu --replace --grace 0.2 -- "+part+part+other+`sh -c 'trap "" HUP TERM; echo runs; sleep 170'`)
	s.soon("cat old; lockctl why gpu", "runs\n.*pinned by writes.*pinned by writes")
	s.soon("cat old", "the hold of an inner call is pinned by writes")
	s.now("lockersh --lock gpu --replace --timeout 30 -- lockersh --lock db --timeout 30 true", "exit 0")
	s.soon("cat old", "status 76")
}

func TestSeenWritesPinAHoldOnAHostWithoutANode(t *testing.T) {
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	files := testfs.New(t, t.TempDir(), t.TempDir()).Point
	s := hostScene{t, start(t, farm.Options{Machines: true, Bare: 1}), t.TempDir()}
	s.job(s.Bare[0], "job", "--lock db --failover 1h -- sh -c 'exec 3>"+files+"/data; until [ -e end ]; do sleep 0.1; done'")
	s.soon("lockctl why db", "pinned by writes")
	s.soon("cat job", "has no node, so the lock db stays held.*--accept-late-writes")
	s.now("touch end; lockersh --lock db --timeout 30 true", "exit 0")
}

package job

import (
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// relaysAmong returns the pids to which jobtree.Process.Relays applies. With a terminal of its own, sudo has two
// such processes above its command. relaysAmong never blocks: see [listBlindly].
func relaysAmong(all []descendant) (relays []int) {
	parentOf, barred := make(map[int]int), make(map[int]bool)
	for _, p := range all {
		parentOf[p.pid], barred[p.pid] = p.parent, probe(p.pid) == syscall.EPERM
	}
	isNewRelay := func(pid int) bool {
		_, inJob := parentOf[pid]
		return inJob && !barred[pid] && !slices.Contains(relays, pid) && runsAsOtherUser(pid)
	}
	for _, p := range all {
		for pid := p.parent; barred[p.pid] && isNewRelay(pid); pid = parentOf[pid] {
			relays = append(relays, pid)
		}
	}
	return relays
}

// runsAsOtherUser compares the effective user ids. It returns false if /proc hides the process.
func runsAsOtherUser(pid int) bool {
	text, _ := procfs.Of(pid).Status("Uid")
	ids := strings.Fields(text)
	return len(ids) > 1 && ids[1] != strconv.Itoa(os.Geteuid())
}

func relaysOf(found []process) []int {
	var all []descendant
	for _, p := range found {
		all = append(all, descendant{p.pid, p.parent})
	}
	return relaysAmong(all)
}

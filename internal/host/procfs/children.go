package procfs

import (
	"cmp"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// ListsChildren reports whether the kernel has proc_tid_children(5). Tests may replace it.
var ListsChildren = sync.OnceValue(func() bool {
	pid, _ := os.Readlink(string(Self)) // /proc/thread-self needs Linux 3.17
	return unix.Access(Self.Path("task/"+pid+"/children"), unix.R_OK) == nil
})

// Children returns the pids of the children of all threads. It skips a thread that it cannot read,
// for example because the thread has ended.
func (d Dir) Children() []int {
	pids, _ := ChildLister()(d)
	return pids
}

// ChildLister returns a function that lists the children of a process. An error of that function
// means that children may be missing.
//
// If the kernel has no lists of children, ChildLister reads the whole process table once, which takes
// hundreds of times as long on a busy host.
func ChildLister() func(Dir) ([]int, error) {
	if ListsChildren() {
		return Dir.listedChildren
	}
	return listerByTable()
}

func listerByTable() func(Dir) ([]int, error) {
	byParent := make(map[Dir][]int)
	table, err := Table()
	for _, s := range table {
		byParent[Of(s.Parent)] = append(byParent[Of(s.Parent)], int(s.PID))
	}
	byParent[Self] = byParent[Of(os.Getpid())]
	return func(d Dir) ([]int, error) { return byParent[d], err }
}

// ChildrenOfThreads is [Dir.Children] for some threads. It needs [ListsChildren].
func (d Dir) ChildrenOfThreads(ids ...int) []int {
	var threads []Dir
	for _, id := range slices.Compact(ids) {
		threads = append(threads, Dir(d.Path("task/"+strconv.Itoa(id))))
	}
	pids, _ := childrenOf(threads)
	return pids
}

func (d Dir) listedChildren() ([]int, error) {
	threads, listErr := d.Threads()
	if listErr != nil && IsGVisor() { // it hides all threads when the first one has ended
		return listerByTable()(d)
	}
	pids, readErr := childrenOf(threads)
	return pids, cmp.Or(readErr, listErr)
}

func childrenOf(threads []Dir) (pids []int, failure error) {
	for _, thread := range threads {
		text, err := thread.read("children", maxFile)
		if err != nil && !Gone(err) {
			failure = err
		}
		for word := range strings.FieldsSeq(text) {
			if pid, err := strconv.Atoi(word); err == nil {
				pids = append(pids, pid)
			}
		}
	}
	if IsGVisor() { // it lists each thread of a child
		pids = slices.DeleteFunc(pids, IsThread)
	}
	return pids, failure
}

// ChildrenTime returns the processor time of the children that the process has reaped, or 0 if it
// cannot be read.
func (d Dir) ChildrenTime() time.Duration {
	const tick = 10 * time.Millisecond // USER_HZ is 100 wherever Go runs
	text, _ := d.read("stat", maxFile)
	fields := strings.Fields(text[strings.LastIndexByte(text, ')')+1:]) // from field 3 on
	const cutime, cstime = 16 - 3, 17 - 3
	if len(fields) <= cstime {
		return 0
	}
	user, _ := Number([]byte(fields[cutime]), 38)
	system, _ := Number([]byte(fields[cstime]), 38)
	return time.Duration(user+system) * tick
}

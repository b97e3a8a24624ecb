package job

import (
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/pidfd"
	"github.com/lockerd/lockerd/internal/host/sockowner"
)

// StartGuard starts a guard for a Job that has not been prepared yet. That Job must use id as its
// mark; see [Mark]. The id is a word without commas. The guard's name in the process table ends
// with title. Call StartGuard before Prepare. Prepare makes us a subreaper, so we would adopt a
// guard that starts later, and the guard must not be our child: see [Detach].
//
// Deprecated: see [Guard].
func StartGuard(id, title string) (*Guard, error) {
	file, err := Detach(guardName, id, title)
	if err != nil {
		return nil, fmt.Errorf("cannot start the guard process: %w", err)
	}
	g := &Guard{file: file, gone: make(chan struct{})}
	go func() {
		_, _ = io.Copy(io.Discard, g.file)
		close(g.gone)
	}()
	if !sockowner.KnowsPeers() {
		_ = g.send("wrapper "+strconv.Itoa(os.Getpid())+"\n", nil) // if the guard has ended, Gone says so
	}
	return g, nil
}

// guardMain is the main function of the guard.
func guardMain(sock int, id string) int {
	_ = Notify() // signals must not end the guard
	_ = os.Chdir("/")
	until, err := newDeadline()
	peer, peerErr := unix.GetsockoptUcred(sock, unix.SOL_SOCKET, unix.SO_PEERCRED)
	if err != nil || peerErr != nil {
		return 1
	}
	lines, expired := make(chan string), make(chan struct{})
	until.watch(sync.OnceFunc(func() { close(expired) }))
	go func() {
		defer close(lines)
		for l := newLink(os.NewFile(uintptr(sock), "wrapper")); l.lines.Scan(); { // a received file stays open
			lines <- l.lines.Text()
		}
	}()
	finders, wrapper := []*descendantFinder{{mark: id}}, int(peer.Pid)
	wrapperFD := pidfd.Open(wrapper)
	for open := true; open; {
		var line string
		select {
		case line, open = <-lines:
		case <-expired:
			open = false
		}
		word, rest, _ := strings.Cut(line, " ")
		number, _ := strconv.ParseInt(rest, 10, 64)
		switch word {
		case "done":
			return 0
		case "mark":
			finders = append(finders, &descendantFinder{mark: rest})
		case "wrapper":
			wrapperFD.Close()
			wrapper, wrapperFD = int(number), pidfd.Open(int(number))
		case "root":
			finders[0].root = int(number)
			finders[0].rootFD = pidfd.Open(int(number))
		case "until":
			until.set(time.Duration(number))
		}
	}
	pause := killInterval // killed processes need some time to end
	for giveUp := time.Now().Add(killPatience); killGuarded(wrapper, wrapperFD, finders) > 0; time.Sleep(pause) {
		if time.Now().After(giveUp) {
			pause = time.Second // the remaining processes belong to another user, or are in uninterruptible sleep
		}
	}
	return 0
}

// killGuarded sends one round of SIGKILL, and returns how many processes it has found.
func killGuarded(wrapper int, wrapperFD *pidfd.Handle, finders []*descendantFinder) (found int) {
	standby := descendantFinder{mark: standbyMark}
	for _, p := range below(wrapper, func(pid int) bool { return pid == os.Getpid() || standby.hasMark(pid) }) {
		if !wrapperFD.Ended() { // otherwise another process may have the wrapper's pid
			p.signal(syscall.SIGKILL)
			found++
		}
	}
	for _, k := range finders {
		found += k.signal(syscall.SIGKILL)
	}
	return found
}

package freezer

import (
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/reexec"
)

const (
	guardName = "freezer-guard"
	// guardSocket is the descriptor of the socket in a guard or a companion.
	guardSocket = reexec.FirstFile
)

// AtGuard must be the first call in main of a program that uses this package. In a guard
// process, in the launcher that starts it, and in the process that runs its hooks, AtGuard does not return.
func AtGuard() {
	reexec.AtLauncher()
	if len(os.Args) != 1 {
		return
	}
	switch strings.TrimRight(os.Args[0], " ") {
	case companionName:
		os.Exit(companionMain())
	case guardName:
		if len(os.Args[0]) == titleRoom {
			os.Exit(guardMain())
		}
	}
}

// guardArgument is the first argument (argv[0]) of a guard. Its blanks leave room for the title
// that ps shows.
func guardArgument() string { return guardName + strings.Repeat(" ", titleRoom-len(guardName)) }

// startGuard starts this program as a guard, and returns our end of the guard's socket. The guard
// is not our descendant, so it is safe from a program that kills or stops our process tree.
func startGuard(dir string) (*packets, error) {
	ours, theirs, err := socketPair()
	if err != nil {
		return nil, err
	}
	defer unix.Close(theirs)
	env := slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, dirVariable+"=") })
	err = reexec.Detach(reexec.Helper{Argv: []string{guardArgument()}, Env: append(env, dirVariable+"="+dir), Files: []uintptr{uintptr(theirs)}})
	if err != nil {
		ours.close()
		return nil, fmt.Errorf("start a guard: %w", err)
	}
	return ours, nil
}

// socketPair makes a connection to a process that is about to start.
func socketPair() (ours *packets, theirs int, err error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, -1, fmt.Errorf("create a socket for a guard: %w", err)
	}
	ours, err = newPackets(pair[0])
	if err != nil {
		_ = unix.Close(pair[1])
		return nil, -1, err
	}
	return ours, pair[1], nil
}

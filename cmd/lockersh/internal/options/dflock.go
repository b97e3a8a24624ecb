package options

import (
	"errors"
	"runtime"
	"slices"
	"strconv"
	"time"

	"github.com/lockerd/lockerd/internal/host/filelock"
	"github.com/lockerd/lockerd/internal/settings/clientconfig"
)

// This file translates a command line of dflock into one of lockersh.

// flockPatience is the least time that the cluster gets to answer a call with -w. flock would get a free lock in any time.
const flockPatience = 2 * time.Second

// CheckSystem refuses what needs Linux.
func (l *FlockLine) CheckSystem() error {
	switch {
	case runtime.GOOS == "linux":
	case l.Command == nil:
		return errors.New("only Linux shows the end of a descriptor's lock: use the form with a command, as in dflock FILE COMMAND")
	case l.Fcntl:
		return errors.New("--fcntl works only on Linux")
	}
	return nil
}

// Options returns the options of a call for the lock with this name. For terminal, see Parse.
func (l *FlockLine) Options(name string, terminal bool) (Options, error) {
	config, err := clientconfig.Load()
	return l.optionsAt(site{Config: config, configErr: err, goos: runtime.GOOS, terminal: terminal}, name)
}

func (l *FlockLine) optionsAt(at site, name string) (Options, error) {
	at.isFlock = true
	at.Lockersh = slices.DeleteFunc(slices.Clone(at.Lockersh), func(d clientconfig.Default) bool { return !l.takesDefault(d.Name) })
	return at.options(l.arguments(name))
}

// takesDefault leaves out the defaults of client.toml that would change the meaning of flock's line. A script
// could not learn that the lock of its descriptor has ended early.
func (l *FlockLine) takesDefault(name string) bool {
	if l.Command == nil {
		return lists("local priority", name)
	}
	return !lists("timeout busy-status quiet verbose wait-all kill-rest", name)
}

func (l *FlockLine) arguments(name string) []string {
	args := []string{"--name=" + name, "--quiet", "--busy-status=" + strconv.Itoa(l.BusyStatus)}
	add := func(wanted bool, words ...string) {
		if wanted {
			args = append(args, words...)
		}
	}
	add(l.Mode == filelock.Shared, "--shared")
	add(l.NoWait, "--try")
	add(l.Wait > 0, "--timeout="+strconv.FormatFloat(min(max(l.Wait, flockPatience), longestTimeout).Seconds(), 'f', 3, 64))
	if l.Command == nil {
		return append(args, "--stdio")
	}
	add(l.Close && runtime.GOOS != "darwin", "--no-wait-all")
	add(l.NoFork, "--exec", "--no-docker")
	return append(append(args, "--"), l.Command...)
}

// longestTimeout is within the range of --timeout.
const longestTimeout = 3650 * 24 * time.Hour

// Package handoff finds the processes of a job that hand work to something outside the job: a Docker
// engine, sshd or Kubernetes. That work goes on when the job is paused or killed.
//
// The package goes by the names and arguments of the usual programs. It misses a library that does
// the same.
package handoff

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/lockerd/lockerd/internal/procfs"
)

// Kind says where a [Client] sends its work.
type Kind int

const (
	none Kind = iota
	Docker
	SSH
	Kubernetes
)

// Client is a process that hands work off.
type Client struct {
	Kind Kind
	Name string // such as "ssh (4711)"
}

var kinds = map[string]Kind{"docker": Docker, "docker-compose": Docker, "ssh": SSH, "kubectl": Kubernetes}

// Find lists the clients below the process root. It leaves out Docker clients that use the
// DOCKER_HOST relay, unless that is empty.
func Find(root int, relay string) (clients []Client) {
	childrenOf, seen := procfs.ChildLister(), make(map[int]bool)
	for next := []int{root}; len(next) > 0; next = next[1:] {
		pid, dir := next[0], procfs.Of(next[0])
		stat, err := dir.Stat()
		if err != nil || seen[pid] {
			continue
		}
		seen[pid] = true
		children, _ := childrenOf(dir)
		next = append(next, children...)
		kind := kinds[stat.Name()]
		if kind == none {
			continue
		}
		host, _ := dir.Getenv("DOCKER_HOST")
		chain, _ := dir.Getenv(RelaysVariable)
		if handsOff(kind, dir.Args(), reaches(host, relay, strings.Fields(chain))) {
			clients = append(clients, Client{kind, fmt.Sprintf("%s (%d)", stat.Name(), pid)})
		}
	}
	return clients
}

// RelaysVariable lists the relays of nested jobs, separated by blanks. Each passes its requests on to
// the one before it.
const RelaysVariable = "LOCKER_RELAYS"

// Chain returns the value of [RelaysVariable] for a new relay that talks to the DOCKER_HOST engine.
// outer is the present value.
func Chain(outer, engine, relay string) string {
	chain := strings.Fields(outer)
	return strings.Join(append(chain[:slices.Index(chain, engine)+1], relay), " ")
}

// reaches reports whether the requests to a DOCKER_HOST go through the relay.
func reaches(host, relay string, chain []string) bool {
	return relay != "" && host == relay || slices.Contains(chain[:slices.Index(chain, host)+1], relay)
}

var (
	// The remote side of these connections ends with them, or holds the lock as a guest.
	harmlessCommand = pattern(`git-(upload|receive|lfs)-|rsync\S* --server|\bscp( -\w+)* -[tf] | sftp$|\[mux\]|\blockersh\b.* --ticket`)
	// These options of ssh run no command.
	noCommand = pattern(`^-[46AaCfgnqTtvXx]*[NWOG]`)
	// These options of docker overrule DOCKER_HOST.
	otherEngine = pattern(`^(-H|-c|--host|--context)`)
)

// pattern compiles an expression at its first use, which most jobs never reach.
func pattern(text string) func() *regexp.Regexp {
	return sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(text) })
}

func handsOff(kind Kind, args []string, hasRelay bool) bool {
	switch {
	case len(args) == 0: // it is ending
		return false
	case kind == SSH:
		return !harmlessCommand().MatchString(strings.Join(args, " ")) &&
			!slices.ContainsFunc(leadingOptions(args, 1, "-B -b -c -D -E -e -F -I -i -J -L -l -m -o -p -R -S -w"), noCommand().MatchString)
	case kind == Docker && hasRelay:
		return slices.ContainsFunc(leadingOptions(args, 0, "--config -l --log-level --tlscacert --tlscert --tlskey"), otherEngine().MatchString)
	}
	return true
}

// leadingOptions returns the options of a program, without those of the command that it runs. That
// command follows so many operands. withValue lists the options whose value is the next word.
func leadingOptions(args []string, operands int, withValue string) (options []string) {
	for i := 1; i < len(args) && operands >= 0; i++ {
		switch {
		case slices.Contains(strings.Fields(withValue), args[i]):
			i++
		case strings.HasPrefix(args[i], "-"):
			options = append(options, args[i])
		default:
			operands--
		}
	}
	return options
}

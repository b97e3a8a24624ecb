// Lockersh-docker makes the containers of a job part of that job. Only lockersh --docker starts it.
//
// It is a relay between the job and the Docker engine. It passes the job's requests on (home.go, proxy.go),
// and follows the containers and execs that are part of the job (follow.go). It pauses and ends this work as
// lockersh orders (relay.go, work.go), and keeps a note of it in the hold (note.go). At the deadline, it does not
// rely on the engine alone (kernel.go). lockersh releases its lock only when the relay reports that no work is
// left. The decisions are pure functions, in rules.go.
//
// # Invariants
//
//   - Work is written to the job's directory before the engine hears of its start. The hold says so too,
//     unless no server is in reach.
//   - Work counts as ended only when the engine says so, no start of it is under way, and the kernel does
//     not contradict. For an exec that the engine has forgotten, the kernel's word counts.
//   - The relay never stops or pauses a container that the job did not start.
//   - The relay signals only processes in a container's cgroup. The work's file says so before they stop.
//   - The job gets the engine's answers byte for byte.
//   - A request reaches the engine that its client would use without the relay, or is refused (peer.go).
package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"syscall"

	"github.com/lockerd/lockerd/cmd/internal/docker"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/host/threads"
	"github.com/lockerd/lockerd/internal/product"
	"github.com/lockerd/lockerd/internal/settings/getopt"
)

const usage = `lockersh-docker is a part of lockersh. Install it in the same directory as lockersh. Only
lockersh --docker starts it: see lockersh --help.
`

const (
	// relayName is the name of the running relay. It lacks "lockersh", so that a kill by that name spares it.
	relayName = "job-docker"
	// spareThreads serve system calls: the relay waits for two processes, writes its files, and reads /proc.
	spareThreads = 6
	// Descriptors from firstOfHolds on are the anchors and ties of outer holds, which must outlast the containers too.
	// See firstInherited in package job.
	firstOfHolds = 51

	exitUsage    = 64
	exitInternal = 70
)

var program = getopt.Program{Name: docker.Program}

func main() {
	var setup docker.Setup
	err := json.Unmarshal([]byte(os.Getenv(docker.SetupVariable)), &setup)
	switch {
	case len(os.Args) == 2 && os.Args[1] == "--version":
		os.Exit(program.Print("Version: " + product.Version + "\n"))
	case len(os.Args) == 2 && os.Args[1] == "--help":
		os.Exit(program.Print(usage))
	case err != nil || setup.Dir == "":
		fmt.Fprint(os.Stderr, usage)
		os.Exit(exitUsage)
	case os.Args[0] == relayName:
		err = serve(setup)
	default:
		err = launch(setup)
	}
	if err != nil {
		fmt.Fprintf(os.Stderr, "%s: %v\n", docker.Program, err)
		os.Exit(exitInternal)
	}
}

// launch starts the relay in the background, with its two sockets and the locked directory as the
// descriptors 3 to 5.
func launch(setup docker.Setup) error {
	dir, err := claimDir(setup.Dir)
	if err == nil {
		err = lockDir(dir)
	}
	if err != nil {
		return fmt.Errorf("cannot lock %s: %w", setup.Dir, err)
	}
	job, jobErr := fileOf(listenForJob(&setup, dir))
	orders, ordersErr := fileOf(net.ListenUnix("unix", &net.UnixAddr{Name: setup.OrderSocket()}))
	if err := cmp.Or(jobErr, ordersErr); err != nil {
		return err
	}
	for fd := syscall.Stderr + 1; fd < firstOfHolds; fd++ {
		syscall.CloseOnExec(fd) // the relay may outlive the caller of lockersh, and must keep none of its pipes open
	}
	relay := exec.Cmd{
		Path: procfs.Self.Path("exe"), Args: []string{relayName}, Env: threads.Environ(relayName), Dir: "/",
		ExtraFiles: []*os.File{job, orders, dir},
	}
	return relay.Start()
}

func fileOf(l *net.UnixListener, err error) (*os.File, error) {
	if err != nil {
		return nil, err
	}
	return l.File()
}

// serve is the relay. Its goroutines end with the process.
func serve(setup docker.Setup) error {
	// A service manager signals all processes of a job. Only lockersh decides what that means.
	signal.Ignore(syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTERM)
	threads.Reserve(spareThreads)
	job, jobErr := net.FileListener(os.NewFile(3, "job"))
	orders, ordersErr := net.FileListener(os.NewFile(4, "orders"))
	r, err := newRelay(setup)
	if err := cmp.Or(jobErr, ordersErr, err); err != nil {
		return err
	}
	r.home = home{os.NewFile(5, setup.Dir), job}
	go r.keepHome()
	go r.keepDeadline()
	go r.serveJob(job)
	go r.serveOrders(orders)
	r.outliveOwners()
	return os.RemoveAll(setup.Dir)
}

package job

import (
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/lockerd/lockerd/internal/host/outsiders"
	"github.com/lockerd/lockerd/internal/host/procfs"
)

// If the command is killed, or the job is cancelled by TERM, an attached container gets its stop signal, and KILL after
// --grace. If the container outlasts the command, the job's other processes get TERM and KILL too. podman run passes
// its own signals on, so a container may get TERM as well. A container with --rm is removed, also after a failover.
//
// Any other container is ended by podman stop, so its restart policy does not bring it back. lockersh also sets the
// policy to no, because podman-restart.service would start the container at the next boot. Podman can do that from
// release 5.1 on. lockersh calls podman only for containers of its own user.

const (
	// maxSpec limits the files of a container that we read, in bytes.
	maxSpec = 4 << 20
	// stopAnnotation has the number of the stop signal, in the config.json that Podman writes for its runtime.
	stopAnnotation = "org.opencontainers.image.stopSignal"
)

// container is what the arguments of conmon say about a container of Podman.
type container struct {
	conmon              int
	id, bundle, pidFile string
	podman              []string // the program with its global options; nil if we must not run it
}

// isStoppable reports whether conmon's arguments are those for a container. For an exec, they name the container too.
func isStoppable(args []string) bool {
	return slices.Contains(args, "-p") && slices.Contains(args, "-b") && !slices.Contains(args, "--exec-process-spec")
}

func containerOf(conmon int) container {
	c, dir := container{conmon: conmon}, procfs.Of(conmon)
	args := strings.Split(string(readRegular(dir.Path("cmdline"))), "\x00") // Dir.Args would drop empty values
	var exit []string
	for i := 1; i+1 < len(args); i++ {
		switch value := args[i+1]; args[i] {
		case "-c":
			c.id = value
		case "-b":
			c.bundle = value
		case "-p":
			c.pidFile = value
		case "--exit-command", "--exit-command-arg":
			exit = append(exit, value)
		default:
			continue
		}
		i++
	}
	// The words of another user's process must not choose a program that runs with our rights.
	ids, _ := dir.Status("Uid")
	ours := slices.Equal(strings.Fields(ids), slices.Repeat([]string{strconv.Itoa(os.Geteuid())}, 4))
	if verb := slices.Index(exit, "cleanup") - 1; ours && verb > 0 && exit[verb] == "container" {
		c.podman = exit[:verb]
	}
	return c
}

// readRegular never blocks, whatever the path names. It returns what it could read.
func readRegular(path string) []byte {
	info, err := os.Stat(path)
	if err != nil || !info.Mode().IsRegular() {
		return nil
	}
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return nil
	}
	defer f.Close()
	text, _ := io.ReadAll(io.LimitReader(f, maxSpec))
	return text
}

func (c container) stopSignal() syscall.Signal {
	var spec struct{ Annotations map[string]string }
	_ = json.Unmarshal(readRegular(filepath.Join(c.bundle, "config.json")), &spec)
	n, err := strconv.ParseUint(spec.Annotations[stopAnnotation], 10, 7)
	if err != nil || n == 0 {
		return syscall.SIGTERM
	}
	return syscall.Signal(n)
}

// signal reaches the container's first process without Podman.
func (c container) signal(sig syscall.Signal) {
	first, _ := strconv.Atoi(strings.TrimSpace(string(readRegular(c.pidFile))))
	for _, p := range below(os.Getpid(), func(pid int) bool { return pid != c.conmon }) {
		if p.pid == first {
			p.signal(sig)
		}
	}
}

// call returns the words and the environment for a silent podman that acts on the container. The job may have chosen its
// storage by variables, so we use those of conmon, except the ones that describe its namespace and descriptors.
func (c container) call(words ...string) (argv, env []string) {
	inherited, _ := procfs.Of(c.conmon).Environ()
	for entry := range inherited {
		if !strings.HasPrefix(entry, "_") && !strings.HasPrefix(entry, "LISTEN_") && !strings.HasPrefix(entry, "NOTIFY_SOCKET=") {
			env = append(env, entry)
		}
	}
	return slices.Concat([]string{"/bin/sh", "-c", `exec "$@" </dev/null >/dev/null 2>&1`, "sh"}, c.podman, words, []string{c.id}), env
}

// stopContainer implements jobtree.Stop. Its podman is part of the job, so it cannot hit a container that the next job
// has started again. If podman fails, the container still gets the signal.
func (d *driver) stopContainer(conmon int, sig syscall.Signal) {
	c := containerOf(conmon)
	words := []string{"kill", "--signal", strconv.Itoa(int(sig))}
	if sig == syscall.SIGTERM { // after "podman kill", some releases restart the container
		sig, words = c.stopSignal(), []string{"stop", "--time", strconv.Itoa(int(d.Grace.Seconds()) + 1)}
	}
	// With --rm, there is nothing to keep down. The direct signal comes before a TERM that the client passes on.
	if c.podman == nil || d.roles[conmon].removes {
		c.signal(sig)
		return
	}
	argv, env := c.call(words...)
	pid, err := syscall.ForkExec(argv[0], argv, &syscall.ProcAttr{Env: env, Sys: &syscall.SysProcAttr{Setsid: true}})
	if err != nil {
		c.signal(sig)
	} else {
		d.stoppers[pid] = func() { c.signal(sig) }
	}
	d.retireContainer(conmon)
}

// retireContainer implements jobtree.Retire. Its podman is no part of the job, because it must outlast a kill.
func (d *driver) retireContainer(conmon int) {
	if d.retired[conmon] || d.roles[conmon].removes {
		return
	}
	d.retired[conmon] = true
	if c := containerOf(conmon); c.podman != nil {
		argv, env := c.call("update", "--restart", "no")
		_, _, _ = outsiders.Start(argv[0], argv, env, nil) // if that fails, as before Podman 5.1, the policy stays
	}
}

package checkpoint

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/continued"
)

// StageName is argv[0] of a stage: a helper process between the caller of [Restart] and the job.
const StageName = "checkpoint-stage"

// Names of the other helper processes. Each helper runs the same executable as the program that
// uses this package.
const (
	probeName  = "checkpoint-probe"
	probeAlone = "checkpoint-probe-alone" // the probe, without inherited descriptors
	inputName  = "checkpoint-input"
)

// stageSocket is the descriptor of a stage's socket.
const stageSocket = 3

// AtStage must be called at the beginning of main in a program that uses this package. Only
// similar entry points of helper processes, such as executor.AtParent, may be called before it.
// AtStage does not return in the helper processes that this package starts.
func AtStage() {
	if len(os.Args) != 1 {
		return
	}
	switch os.Args[0] {
	case StageName:
		os.Exit(stageMain())
	case probeName:
		os.Exit(execProbe())
	case probeAlone:
		os.Exit(probeMain())
	case inputName:
		os.Exit(inputMain())
	}
}

// stage is our handle on a chain of helper processes, the stages, between us and the job's eldest
// process (the root of its tree). We start the first stage, which with Plan.NewPIDs is pid 1 of the new
// pid namespace. One more stage follows for each session or group leader that the checkpoint lacks
// (missingLeader), and takes its pid. The last stage restores the job, and talks to us through the socket.
type stage struct {
	cmd     *exec.Cmd
	socket  *os.File
	mu      sync.Mutex // guards writes to the socket
	answers *json.Decoder
}

// stageReport is a message from a stage. The first one says whether the job was restored, and the
// second one how it has ended.
type stageReport struct {
	Failed string              // why the job was not restored
	CRIU   bool                // CRIU failed; its log may say why
	Class  Class               // Error.Class of the failure
	Errno  syscall.Errno       // Error.Errno of the failure
	Status *syscall.WaitStatus // how the job has ended
}

// startStage starts the first stage, and returns when the job is restored. If o.Signal is SIGSTOP,
// the job is still stopped then.
func startStage(ctx context.Context, o *restoreOrder, input *os.File) (s *stage, err error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("make a socket: %w", err)
	}
	ours, theirs := os.NewFile(uintptr(pair[0]), "stage"), os.NewFile(uintptr(pair[1]), "stage")
	defer theirs.Close()
	s = &stage{cmd: exec.Command("/proc/self/exe"), socket: ours, answers: json.NewDecoder(ours)}
	s.cmd.Args = []string{StageName}
	s.cmd.Stdin, s.cmd.Stdout, s.cmd.Stderr = input, os.Stdout, os.Stderr
	s.cmd.ExtraFiles = []*os.File{theirs}
	o.Streams = nil
	for _, in := range o.streams {
		o.Streams = append(o.Streams, in.name)
		s.cmd.ExtraFiles = append(s.cmd.ExtraFiles, in.file)
	}
	if o.Namespace {
		s.cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID | syscall.CLONE_NEWNS}
	}
	if err := s.cmd.Start(); err != nil {
		_ = ours.Close()
		return nil, fmt.Errorf("start the job's parent process: %w", err)
	}
	_ = theirs.Close()
	stop := context.AfterFunc(ctx, s.giveUp)
	var r stageReport
	if err = json.NewEncoder(ours).Encode(o); err == nil {
		err = s.answers.Decode(&r)
	}
	if !stop() {
		err = context.Cause(ctx)
	}
	switch {
	case err != nil:
	case r.CRIU:
		err = errCRIU
	case r.Failed != "":
		err = fail(r.Class, r.Errno, "%s", r.Failed)
	}
	if err != nil {
		s.giveUp() // the stage may have restored the job already, and must then end it
		_ = ours.Close()
		_ = s.cmd.Wait()
		return nil, err
	}
	return s, nil
}

// wait waits for the end of the eldest process. The stage may live on, to wait for other
// processes of the job.
func (s *stage) wait() (status syscall.WaitStatus, err error) {
	var r stageReport
	err = s.answers.Decode(&r)
	go func() {
		_ = s.cmd.Wait() // until the job's last process has ended
		_ = s.socket.Close()
	}()
	if err != nil || r.Status == nil {
		return 0, errors.New("the parent process of the job was killed, so it is unknown how the job ends")
	}
	return *r.Status, nil
}

// giveUp tells the stage to end the job, whether it is already restored or not.
func (s *stage) giveUp() { _ = s.signal(msgGiveUp) }

func (s *stage) signal(sig syscall.Signal) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return json.NewEncoder(s.socket).Encode(sig)
}

// stageMain is the main function of a stage.
func stageMain() int {
	// Catch all signals, so that they do not end this process: the job would not survive that.
	// There is no need to forward them: a signal to the whole process group reaches the job anyway.
	signal.Notify(make(chan os.Signal, 1))
	sock := os.NewFile(stageSocket, "stage")
	in := json.NewDecoder(sock)
	out := json.NewEncoder(sock)
	var o restoreOrder
	var err error
	if text := os.Getenv(orderVariable); text != "" {
		_ = os.Unsetenv(orderVariable)
		err = json.Unmarshal([]byte(text), &o)
	} else {
		err = in.Decode(&o)
	}
	if err != nil {
		return 1
	}
	if o.Namespace {
		err = enterNamespace()
		o.Namespace = false
	}
	if err == nil && len(o.Leaders) > 0 {
		var pid int
		if pid, err = o.startNext(); err == nil {
			_ = sock.Close()
			return reap(pid, func(syscall.WaitStatus) {})
		}
	}
	if err == nil {
		unix.CloseOnExec(stageSocket)
		for i, name := range o.Streams {
			unix.CloseOnExec(stageSocket + 1 + i)
			o.streams = append(o.streams, inherited{os.NewFile(uintptr(stageSocket+1+i), name), name, true})
		}
		err = o.restoreInStage(in)
		closeStreams(o.streams)
	}
	if err != nil {
		e := (*Error)(nil)
		errors.As(classify(err, "start the job"), &e)
		_ = out.Encode(stageReport{Failed: err.Error(), Class: e.Class, Errno: e.Errno, CRIU: errors.Is(err, errCRIU)})
		return 1
	}
	_ = out.Encode(stageReport{})
	return reap(o.Root, func(status syscall.WaitStatus) { _ = out.Encode(stageReport{Status: &status}) })
}

// restoreInStage restores the job, and starts a goroutine that carries out the messages from the
// socket. If the caller of Restart closes the socket during the restore, the job is killed. If it
// does so later, the job stays as it is, running or stopped.
func (o *restoreOrder) restoreInStage(in *json.Decoder) error {
	ctx, cancel := context.WithCancel(context.Background())
	restored := make(chan struct{})
	go func() { // until the caller closes the socket
		for {
			var sig syscall.Signal
			if in.Decode(&sig) != nil {
				cancel() // the caller is gone: give up a job that is not restored yet
				return
			}
			if sig == msgGiveUp {
				cancel()
			}
			<-restored
			switch sig {
			case msgGiveUp:
				o.kill()
			case msgResume:
				o.resume()
			default:
				_ = syscall.Kill(o.Root, sig)
			}
		}
	}()
	err := o.restore(ctx, os.Stdin)
	if err == nil { // after an error this process ends soon
		close(restored)
	}
	return err
}

// A message to a stage is a signal number, or one of these commands.
const (
	msgResume syscall.Signal = -1 // let the processes run
	msgGiveUp syscall.Signal = -2 // kill them, even in the middle of the restore
)

// orderVariable is the environment variable in which a stage passes the order to the next
// stage.
const orderVariable = "LOCKERD_CHECKPOINT_STAGE"

// startNext starts the next stage in the place of o.Leaders[0], and passes it the remaining
// leaders.
func (o *restoreOrder) startNext() (pid int, err error) {
	first := o.Leaders[0]
	o.Leaders = o.Leaders[1:]
	text, err := json.Marshal(o)
	if err != nil {
		return 0, err
	}
	return startAs(first, StageName, append(os.Environ(), orderVariable+"="+string(text)))
}

// reap waits for all children. When the child with the given pid has ended, reap passes that
// child's status to the callback.
func reap(pid int, ended func(syscall.WaitStatus)) int {
	for {
		var status syscall.WaitStatus
		got, err := syscall.Wait4(-1, &status, 0, nil)
		switch {
		case err == syscall.EINTR:
		case err != nil:
			return 0
		case got == pid:
			ended(status)
		}
	}
}

// enterNamespace prepares new pid and mount namespaces, so that jobs can be restarted there.
// The first process in these namespaces has to call enterNamespace.
func enterNamespace() error {
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
		return fmt.Errorf("separate our mounts from the host's: %w", err)
	}
	if err := unix.Mount("proc", "/proc", "proc", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, ""); err != nil {
		return fmt.Errorf("mount /proc: %w", err)
	}
	// The job may need small pids, so CRIU's own processes get large ones.
	limit, err := os.ReadFile("/proc/sys/kernel/pid_max")
	if err != nil {
		return err
	}
	var pidMax int
	if _, err := fmt.Sscan(strings.TrimSpace(string(limit)), &pidMax); err != nil {
		return fmt.Errorf("read pid_max: %w", err)
	}
	err = os.WriteFile("/proc/sys/kernel/ns_last_pid", fmt.Append(nil, pidMax-pidsForCRIU), 0o644)
	if err != nil {
		return fmt.Errorf("set the next process number: %w", err)
	}
	return continued.Announce()
}

// pidsForCRIU is how many pids CRIU may need for its own processes.
const pidsForCRIU = 1000

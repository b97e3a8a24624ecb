package freezer

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// roles are the programs that tests start and freeze, by name.
//
// Where a role needs many processes, it forks without exec. The child has none of the other
// threads of the Go runtime, so it must only make system calls. Even the stack check at the
// start of a function can hang. If the scheduler had asked to preempt the goroutine at the time
// of the fork, the check calls the scheduler, and in the child that call never returns. So
// functions that run for long in a child are nosplit, which leaves out the check.
var roles = map[string]func([]string){
	"sleepers":   playSleepers,
	"forkbomb":   playForkBomb,
	"forkchain":  playForkChain,
	"oddname":    playOddName,
	"leaderless": playLeaderless,
	"parent":     playParent,
	"vfork":      playVfork,
	"requester":  playRequester,
	"freezethaw": playFreezeThaw,
	"rescuer":    playRescuer,
	"writer":     playWriter,
	"fs":         playFS,
	"fsholder":   playFSHolder,
	"executor":   playExecutor,
	"container":  playContainer,
	"hidden":     playHidden,
	"inner":      playInner,
	"server":     playServer,
	"nopriority": playNoPriority,
	"witness":    playWitness,
}

//go:norace
//go:nosplit
func fork() uintptr {
	pid, _, errno := syscall.RawSyscall6(syscall.SYS_CLONE, uintptr(syscall.SIGCHLD), 0, 0, 0, 0, 0)
	if errno != 0 {
		return ^uintptr(0)
	}
	return pid
}

// lowerPriority leaves the processors to the tests, and to other programs on the machine.
func lowerPriority() { _ = unix.Setpriority(unix.PRIO_PROCESS, 0, 10) }

//go:norace
//go:nosplit
func pauseForever() {
	for {
		_, _, _ = syscall.RawSyscall6(syscall.SYS_PPOLL, 0, 0, 0, 0, 0, 0)
	}
}

//go:norace
//go:nosplit
func exit() { _, _, _ = syscall.RawSyscall(syscall.SYS_EXIT_GROUP, 0, 0, 0) }

// awaitStdinEnd waits until stdin is closed, as it is at the end of the test.
func awaitStdinEnd() { _, _ = io.Copy(io.Discard, os.Stdin) }

func intArg(args []string) int {
	n, err := strconv.Atoi(args[0])
	if err != nil {
		panic(err)
	}
	return n
}

// playSleepers starts N children that sleep. Argument: N.
func playSleepers(args []string) {
	for range intArg(args) {
		if fork() == 0 {
			pauseForever()
		}
	}
	fmt.Println("ready")
	awaitStdinEnd()
	os.Exit(0)
}

// newSharedCounter makes a counter that this process shares with its forked children.
func newSharedCounter() *atomic.Int64 {
	b, err := unix.Mmap(-1, 0, 4096, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED|unix.MAP_ANON)
	if err != nil {
		panic(err)
	}
	return (*atomic.Int64)(unsafe.Pointer(unsafe.SliceData(b)))
}

// playForkBomb has a child that forks. All its descendants fork too, until there are about N
// processes. Then all stay busy. Argument: N.
func playForkBomb(args []string) {
	most, total := int64(intArg(args)), newSharedCounter()
	lowerPriority()
	forkUntil(total, most)
	fmt.Println("ready")
	awaitStdinEnd()
	os.Exit(0)
}

//go:norace
//go:nosplit
func forkUntil(total *atomic.Int64, most int64) {
	if fork() != 0 {
		return
	}
	for {
		if total.Load() >= most {
			_, _, _ = syscall.RawSyscall(syscall.SYS_GETPPID, 0, 0, 0)
			continue
		}
		total.Add(1)
		_ = fork() // parent and child both continue the loop
	}
}

// playForkChain has a child that forks and ends. Its child does the same, and so on, until
// stdin is closed. For each line of input, the first process prints how many forks there were.
func playForkChain([]string) {
	over, hops := newSharedCounter(), newSharedCounter()
	lowerPriority()
	forkAndExit((*int64)(unsafe.Pointer(over)), (*int64)(unsafe.Pointer(hops)))
	fmt.Println("ready")
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		fmt.Println(hops.Load())
	}
	over.Store(1)
	os.Exit(0)
}

// forkAndExit avoids package atomic. Under the race detector, an atomic operation could wait for
// a lock that another thread held at the fork. A plain increment is safe here, because only one
// process counts at a time.
//
//go:norace
//go:nosplit
func forkAndExit(over, hops *int64) {
	if fork() != 0 {
		return
	}
	for *over == 0 {
		switch fork() {
		case 0:
			*hops++
		case ^uintptr(0): // the fork failed: try again
		default:
			exit()
		}
	}
	exit()
}

// playOddName sets a process name that looks like the other fields of proc_pid_stat(5).
func playOddName([]string) {
	if err := os.WriteFile("/proc/self/comm", []byte("x) T 1 (y Z"), 0); err != nil {
		panic(err)
	}
	fmt.Println("ready")
	awaitStdinEnd()
	os.Exit(0)
}

// playLeaderless ends its first thread, while another thread counts. For each line of input it
// prints the count.
func playLeaderless([]string) {
	counter := newSharedCounter()
	go func() {
		for {
			counter.Add(1)
			_, _, _ = syscall.RawSyscall(syscall.SYS_SCHED_YIELD, 0, 0, 0)
		}
	}()
	go func() {
		fmt.Println("ready")
		for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
			fmt.Println(counter.Load())
		}
		exit()
	}()
	if unix.Gettid() != os.Getpid() { // the init function below keeps main on the first thread
		panic("not the first thread")
	}
	_, _, _ = syscall.Syscall(syscall.SYS_EXIT, 0, 0, 0)
}

func init() { runtime.LockOSThread() }

// playParent has a chain of N descendants, each a child of the one before. Each process of the
// chain, also the first, has M other children, which sleep. The processes of the chain keep
// asking whether a child has stopped. Half of them, the second, the fourth and so on, block in
// wait(2), as a shell does. For each line of input the first process prints how many stops the
// chain has seen. Arguments: N and M.
func playParent(args []string) {
	seen, deep, over := newSharedCounter(), newSharedCounter(), newSharedCounter()
	line, others := int64(intArg(args)), intArg(args[1:])
	lowerPriority()
	depth := int64(0)
	for depth = deep.Add(1); depth <= line && fork() == 0; {
		depth = deep.Add(1)
	}
	for range others {
		if fork() == 0 {
			pauseForever()
		}
	}
	var status syscall.WaitStatus
	flags := uintptr(syscall.WUNTRACED | syscall.WNOHANG)
	if depth%2 == 0 { // block in wait4
		flags = syscall.WUNTRACED
	}
	watch := func() {
		pid, _, _ := syscall.RawSyscall6(syscall.SYS_WAIT4, ^uintptr(0), uintptr(unsafe.Pointer(&status)),
			flags, 0, 0, 0)
		if int(pid) > 0 && status.Stopped() {
			seen.Add(1)
		}
	}
	if os.Getpid() != originalPID {
		for over.Load() == 0 {
			watch()
		}
		exit()
	}
	fmt.Println("ready")
	go func() {
		for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
			fmt.Println(seen.Load())
		}
		over.Store(1)
	}()
	for over.Load() == 0 {
		watch()
	}
	os.Exit(0)
}

var originalPID = os.Getpid()

// playVfork waits in uninterruptible sleep for a vforked child that never calls exec. Without
// an argument, the first thread waits. With an argument, another thread waits, and the first
// one can stop.
func playVfork(args []string) {
	if len(args) > 0 {
		go playVfork(nil)
		awaitStdinEnd()
	}
	fmt.Println("ready")
	const cloneVfork = 0x4000
	pid, _, _ := syscall.RawSyscall6(syscall.SYS_CLONE, cloneVfork|uintptr(syscall.SIGCHLD), 0, 0, 0, 0, 0)
	if pid == 0 {
		pauseForever()
	}
	os.Exit(1)
}

// playRequester freezes a tree by a guard, and waits. Arguments: the pid of the root, the
// timeout, whether to detach (true or false) and, if there is a lease to renew, its length.
func playRequester(args []string) {
	timeout, err := time.ParseDuration(args[1])
	if err != nil {
		panic(err)
	}
	g, err := Start(context.Background(), "")
	if err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	fmt.Println("ready")
	lease := time.Duration(0)
	if len(args) > 3 {
		lease = must(time.ParseDuration(args[3]))
	}
	_, err = g.Freeze(context.Background(), Order{
		Targets: []Target{Tree(intArg(args))}, Timeout: timeout, Detach: args[2] == "true", Lease: lease,
	})
	if err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	s, err := g.State()
	if err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	fmt.Println("frozen", s.Guard, s.ID)
	if lease > 0 {
		for g.Err() == nil {
			g.Renew()
			time.Sleep(lease / 20)
		}
		fmt.Println("over:", g.Err())
	}
	awaitStdinEnd()
	os.Exit(0)
}

// playFreezeThaw calls FreezeThaw on a tree. The function that it passes waits until stdin is
// closed. Argument: the pid of the root.
func playFreezeThaw(args []string) {
	fmt.Println("ready")
	err := FreezeThaw(context.Background(), Order{Targets: []Target{Tree(intArg(args))}}, func() error {
		fmt.Println("frozen")
		awaitStdinEnd()
		return nil
	})
	fmt.Println("over:", err)
	os.Exit(0)
}

// playWitness has a child. It counts how often a signal or wait(2) reports that this process
// or its child was stopped or continued. For each line of input it prints this count and the
// child's pid.
func playWitness([]string) {
	var noticed atomic.Int64
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, unix.SIGCHLD, unix.SIGCONT, unix.SIGTSTP, unix.SIGTTIN, unix.SIGTTOU)
	go func() {
		for range signals {
			noticed.Add(1)
		}
	}()
	child := exec.Command("/proc/self/exe")
	child.Env = append(os.Environ(), roleVariable+"=sleepers 0")
	in, out := must(child.StdinPipe()), must(child.StdoutPipe())
	defer in.Close()
	if err := child.Start(); err != nil {
		panic(err)
	}
	_ = must(bufio.NewReader(out).ReadString('\n'))
	go func() {
		for {
			var status syscall.WaitStatus
			if _, err := syscall.Wait4(child.Process.Pid, &status, syscall.WUNTRACED|unix.WCONTINUED, nil); err == nil {
				noticed.Add(1)
			}
		}
	}()
	fmt.Println("ready")
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		fmt.Println(noticed.Load(), child.Process.Pid)
	}
	os.Exit(0)
}

// playNoPriority carries out N orders with guards that are not permitted to raise their
// priority (CAP_SYS_NICE, capabilities(7)). It prints the errors that are logged. Arguments: N
// and the spec of the orders.
func playNoPriority(args []string) {
	if err := unix.Prctl(unix.PR_CAPBSET_DROP, unix.CAP_SYS_NICE, 0, 0, 0); err != nil {
		panic(err)
	}
	x := must(NewExecutor(ExecutorConfig{Procs: true, Log: func(_ string, args ...any) { fmt.Println(args[len(args)-1]) }}))
	fmt.Println("ready")
	for range intArg(args) {
		p := must(x.Prepare(context.Background(), 7, ActionFreeze, []byte(args[1]), time.Minute, 0))
		must(p.Freeze(context.Background()))
		if err := p.Thaw(); err != nil {
			panic(err)
		}
	}
	fmt.Println("over")
	awaitStdinEnd()
	os.Exit(0)
}

// playExecutor carries out an order by an executor, and waits. Arguments: the action, the spec
// and, if there are hooks, their directory.
func playExecutor(args []string) {
	c := ExecutorConfig{Procs: true, FS: true}
	if len(args) > 2 {
		c.HooksDir = args[2]
	}
	x, err := NewExecutor(c)
	if err != nil {
		panic(err)
	}
	fmt.Println("ready")
	p, err := x.Prepare(context.Background(), 7, args[0], []byte(args[1]), 10*time.Minute, 0)
	if err == nil {
		_, err = p.Freeze(context.Background())
	}
	if err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	fmt.Println("frozen")
	awaitStdinEnd()
	os.Exit(0)
}

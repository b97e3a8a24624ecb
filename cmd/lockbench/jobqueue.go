package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/systest/farm"
)

const (
	// mostTasks is more than a job of any release needs.
	mostTasks = 30
	// startBatch is how many waiters start at once.
	startBatch = 25
	// startPatience limits the wait for the start of a job.
	startPatience = time.Minute
)

// A jobQueue is a running job and its waiters, which are real lockersh processes. They share their standard
// streams. Each job prints its parent's pid when it starts, and ends when it has read a line.
type jobQueue struct {
	site    *jobSite
	user    *syscall.Credential // nil for our own
	calls   []*exec.Cmd
	waiting int
	holder  int32 // the parent of the running job

	in, out         *os.File // our ends
	jobsIn, jobsOut *os.File
	lines           *bufio.Reader
}

// withQueues calls measure with a running job at each site. The jobs may have m.tasks tasks together.
func (m *costs) withQueues(ctx context.Context, sites []*jobSite, measure func([]*jobQueue) error) error {
	user, used, err := limitedUser()
	if err != nil {
		return err
	}
	var old unix.Rlimit
	err = unix.Getrlimit(unix.RLIMIT_NPROC, &old)
	if err == nil {
		err = unix.Setrlimit(unix.RLIMIT_NPROC, &unix.Rlimit{Cur: uint64(used + m.tasks), Max: old.Max})
	}
	if err != nil {
		return fmt.Errorf("allow %d more tasks: %w; lower --tasks, or raise ulimit -u", m.tasks, err)
	}
	defer unix.Setrlimit(unix.RLIMIT_NPROC, &old)
	var queues []*jobQueue
	for _, s := range sites {
		q := &jobQueue{site: s, user: user}
		defer q.close()
		err = q.open(ctx)
		if err != nil {
			return err
		}
		queues = append(queues, q)
	}
	return measure(queues)
}

// limitedUser returns a user for whom ulimit -u counts, and the tasks that this user has already.
func limitedUser() (user *syscall.Credential, tasks int, err error) {
	table, err := procfs.Table()
	if err != nil {
		return nil, 0, err
	}
	byUser := make(map[uint32]int)
	for _, p := range table {
		var file unix.Stat_t
		gone := unix.Stat(string(procfs.Of(p.PID)), &file)
		if gone == nil {
			byUser[file.Uid] += int(p.Threads)
		}
	}
	id := uint32(os.Getuid())
	if id != 0 {
		return nil, byUser[id], nil
	}
	for id == 0 || byUser[id] > 0 {
		id = 60_578 + rand.N[uint32](600) // systemd leaves this range unused
	}
	return &syscall.Credential{Uid: id, Gid: id}, 0, nil
}

// open starts the first job.
func (q *jobQueue) open(ctx context.Context) (err error) {
	if q.user != nil {
		err = filepath.WalkDir(q.site.dir, func(path string, _ fs.DirEntry, err error) error {
			return errors.Join(err, os.Lchown(path, int(q.user.Uid), int(q.user.Gid)))
		})
	}
	if err == nil {
		q.jobsIn, q.in, err = os.Pipe()
	}
	if err == nil {
		q.out, q.jobsOut, err = os.Pipe()
	}
	if err == nil {
		q.lines = bufio.NewReader(q.out)
		err = q.call()
	}
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { _ = q.out.Close() })
	return q.awaitStart()
}

func (q *jobQueue) call() error {
	cmd := q.site.command(context.Background(), "echo $PPID; read line")
	cmd.Stdin, cmd.Stdout, cmd.Stderr, cmd.Dir = q.jobsIn, q.jobsOut, q.jobsOut, "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Credential: q.user, Pdeathsig: syscall.SIGKILL}
	err := cmd.Start()
	if err == nil {
		q.calls = append(q.calls, cmd)
	}
	return err
}

func (q *jobQueue) awaitStart() error {
	_ = q.out.SetReadDeadline(time.Now().Add(startPatience))
	line, err := q.lines.ReadString('\n')
	if err != nil {
		return fmt.Errorf("wait for the start of a job: %w", err)
	}
	_, err = fmt.Sscan(line, &q.holder)
	if err != nil {
		return fmt.Errorf("a job has not started: %s", line)
	}
	return nil
}

// grow adds n waiters, and returns when the server has queued them.
func (q *jobQueue) grow(ctx context.Context, n int) error {
	server := q.site.Nodes[0].AdminAPI()
	for goal := q.waiting + n; q.waiting < goal; {
		for range min(startBatch, goal-q.waiting) {
			err := q.call()
			if err != nil {
				return err
			}
			q.waiting++
		}
		err := farm.Await(ctx, "the waiters to queue", func() error {
			why, err := server.Why(ctx, "bench", "")
			if err == nil && why.Queue != q.waiting {
				err = fmt.Errorf("%d of %d are queued", why.Queue, q.waiting)
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// next ends the running job, and waits until the next one runs.
func (q *jobQueue) next() error {
	_, err := q.in.WriteString("\n")
	if err != nil {
		return err
	}
	q.waiting--
	return q.awaitStart()
}

// used sums up the waiters, with their shepherds. Memory that processes share counts in equal parts.
func (q *jobQueue) used() (sum idleCost, err error) {
	table, err := procfs.Table()
	if err != nil {
		return sum, err
	}
	waiters := make(map[int32]bool)
	for _, cmd := range q.calls {
		waiters[int32(cmd.Process.Pid)] = true
	}
	running, err := procfs.Read(int(q.holder))
	if err != nil {
		return sum, err
	}
	delete(waiters, running.Parent)
	for _, p := range table {
		if !waiters[p.Session] || p.Ended() {
			continue
		}
		used, errTime := processorTime(int(p.PID))
		err = errors.Join(err, errTime)
		sum.Threads += int(p.Threads)
		sum.Memory += anonymousShare(procfs.Of(p.PID))
		sum.Processor += used.Seconds() * 1000
	}
	return sum, err
}

// close kills all calls. Their shepherds then end by themselves.
func (q *jobQueue) close() {
	for i := range q.calls {
		_ = q.calls[len(q.calls)-1-i].Process.Kill() // the holder is last, so no waiter gets the lock
	}
	for _, f := range []*os.File{q.in, q.out, q.jobsIn, q.jobsOut} {
		_ = f.Close()
	}
	killAll(q.calls...)
}

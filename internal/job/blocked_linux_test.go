package job

import (
	"errors"
	"os"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/holding/jobtree"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/testfs"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

// hungProgram returns a script whose interpreter is on a server that hangs. Every kernel opens an
// interpreter while it holds the lock that ptrace needs.
func hungProgram(t *testing.T) (path string, server *testfs.Mount) {
	export := t.TempDir()
	server, path = testfs.New(t, export, t.TempDir()), t.TempDir()+"/tool"
	err := errors.Join(os.Symlink("/bin/sh", export+"/sh"), os.WriteFile(path, []byte("#!"+server.Point+"/sh\n"), 0o700))
	if err != nil {
		t.Fatal(err)
	}
	server.Hang()
	return path, server
}

func TestProcessThatHangsInExecDelaysNoPause(t *testing.T) {
	tool, server := hungProgram(t)
	p := startPausable(t, tool+` & tool=$!; (`+steps+`); wait $tool`)
	testwait.Until(t, "the hang", func() bool { return isExecuting(listBlindly(p.command, nil)[0].pid) })
	before := p.pause(t)
	time.Sleep(jobtree.CheckInterval)
	if got := p.count(); got != before {
		t.Errorf("the paused job took %d steps", got-before)
	}
	p.move(t, time.Hour)
	testwait.Until(t, "the next step, while the server still hangs", func() bool { return p.count() > before })
	server.Resume()
	err := os.WriteFile(p.file+".end", nil, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	exit := p.Wait()
	if exit != (Exit{}) {
		t.Errorf("got %+v, want a normal end", exit)
	}
}

func TestBackstopKeepsTheDeadlineOfABlockedJobTree(t *testing.T) {
	j, err := Prepare(Options{Argv: []string{"sh", "-c", "sleep 600 & sleep 600 & wait"}})
	if err == nil {
		err = j.Open(nil, nil)
	}
	d, timerErr := newDeadline()
	if err != nil || timerErr != nil {
		t.Fatal(err, timerErr)
	}
	defer d.close()
	defer func() { KillBelow(); j.Wait() }()
	stopped := func() int {
		return len(slices.DeleteFunc(listBlindly(j.pid, nil), func(p descendant) bool { return !isStopped(p.pid) }))
	}
	testwait.Until(t, "the workers", func() bool { return len(procfs.Of(j.pid).Children()) == 2 })
	b := &backstop{deadline: d, pauses: true, freed: j.freed, stopped: make(map[int]bool)}
	d.extend(bootTime(t), false)
	b.expect()
	defer b.rest()
	testwait.Until(t, "the pause", func() bool { return stopped() == 2 && isStopped(j.pid) })
	d.extend(bootTime(t)+time.Hour, false)
	testwait.Until(t, "the end of the pause", func() bool { return stopped() == 0 && !isStopped(j.pid) })
}

func TestCommandThatHangsInItsOwnExecCanBeEnded(t *testing.T) {
	for _, event := range []string{"loss", "signal", "deadline"} {
		t.Run(event, func(t *testing.T) {
			tool, _ := hungProgram(t)
			signals := make(chan os.Signal, 1)
			j, err := Prepare(Options{Argv: []string{tool}, Shepherd: true, Signals: signals})
			if err != nil {
				t.Fatal(err)
			}
			defer j.Close()
			result := make(chan error, 1)
			go func() { result <- j.Open(nil, nil) }()
			testwait.Until(t, "the hang", func() bool { return slices.ContainsFunc(procfs.Of(j.pid).Children(), isExecuting) })
			want := ErrExpired
			switch event {
			case "loss":
				j.Lost()
			case "signal":
				signals <- syscall.SIGTERM
				want = startSignal(syscall.SIGTERM)
			default:
				j.Extend(bootTime(t))
			}
			testwait.Until(t, "the end of the start", func() bool { return len(result) > 0 })
			err = <-result
			if !errors.Is(err, want) {
				t.Errorf("got %v, want %v", err, want)
			}
		})
	}
}

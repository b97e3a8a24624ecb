package workload

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"time"

	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/jepsen/internal/history"
)

// ProberCommand is the subcommand that runs Prober.
const ProberCommand = "prober"

const (
	// probeEvery is the time from an answer to the next question.
	probeEvery = 40 * time.Millisecond
	// probePatience is how long the end of a run waits for the last answer. It is longer than
	// any freeze.
	probePatience = 15 * time.Second
)

// Prober answers each line with an empty line. Before each answer it writes to a file in each
// of the given directories. So it cannot answer while its own process is frozen, or while the
// file system of one of these directories is frozen.
func Prober(args []string, in io.Reader, out io.Writer) error {
	for lines := bufio.NewScanner(in); lines.Scan(); {
		for _, dir := range args {
			f, err := os.OpenFile(filepath.Join(dir, "probe"), os.O_CREATE|os.O_WRONLY|os.O_SYNC, 0o600)
			if err != nil {
				return err
			}
			_, err = f.WriteString("x")
			if err := f.Close(); err != nil {
				return err
			}
			if err != nil {
				return err
			}
		}
		if _, err := fmt.Fprintln(out); err != nil {
			return err
		}
	}
	return nil
}

// prober is the parent's view of a Prober process. An answer shows that the target was not
// frozen at some moment between the question and the answer.
type prober struct {
	target string
	cmd    *exec.Cmd
	in     io.WriteCloser
	out    *bufio.Scanner
	number int
}

func (e *Env) startProber(target string, dirs ...string) (*prober, error) {
	p := &prober{target: target, cmd: exec.Command("/proc/self/exe", append([]string{ProberCommand}, dirs...)...), number: e.process()}
	var err error
	if p.in, err = p.cmd.StdinPipe(); err == nil {
		var out io.Reader
		if out, err = p.cmd.StdoutPipe(); err == nil {
			p.out = bufio.NewScanner(out)
			err = p.cmd.Start()
		}
	}
	if err != nil {
		return nil, fmt.Errorf("start a prober: %w", err)
	}
	return p, nil
}

// run sends questions until ctx ends. Then it waits for the last answer, up to probePatience.
func (p *prober) run(ctx context.Context, rec *history.Recorder) {
	answers := make(chan struct{})
	go func() {
		defer close(answers)
		for p.out.Scan() {
			answers <- struct{}{}
		}
	}()
	note := history.Op{Process: p.number, Type: history.Info, F: history.Probe, Locks: []string{p.target}}
	for ctxtime.Sleep(ctx, probeEvery) == nil {
		asked := rec.Now()
		if _, err := fmt.Fprintln(p.in); err != nil {
			break
		}
		answered := false
		select {
		case _, answered = <-answers:
		case <-ctx.Done():
			select {
			case _, answered = <-answers:
			case <-time.After(probePatience):
			}
		}
		if note.Took = rec.Now() - asked; !answered {
			note.Error = "no answer"
		}
		rec.Add(note)
		if !answered {
			break
		}
	}
	_ = p.in.Close()
	_ = p.cmd.Process.Kill()
	if note.Error == "" { // do not wait for a prober that has not answered: if it is frozen, it cannot die
		for range answers {
		}
		_ = p.cmd.Wait() // it was killed
	}
}

// startProbers starts a prober for each target of freezes. It also starts a prober that is never
// frozen, whose answer times show how slow the machine is. The returned function ends all probers.
func (e *Env) startProbers() (end func(), err error) {
	ctx, stop := context.WithCancel(context.Background())
	var all sync.WaitGroup
	start := func(target string, dirs ...string) (pid int) {
		if err != nil {
			return 0
		}
		var p *prober
		if p, err = e.startProber(target, dirs...); err != nil {
			return 0
		}
		all.Go(func() { p.run(ctx, e.Rec) })
		return p.cmd.Process.Pid
	}
	start(history.Control, filepath.Dir(e.Data))
	for _, s := range e.Sites {
		start("fs:"+s.Node, s.Volume)
		s.pid = start("process:" + s.Node)
	}
	end = func() { stop(); all.Wait() }
	if err != nil {
		end()
	}
	return end, err
}

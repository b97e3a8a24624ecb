package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"maps"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

// A runner runs a plan. It prints a line for each step, and the output of the first failure.
type runner struct {
	log  *log.Logger
	stop context.CancelCauseFunc

	mu      sync.Mutex
	skipped map[string][]string // tests, by reason
}

func newRunner(out io.Writer) *runner {
	return &runner{log: log.New(out, "", 0), skipped: map[string][]string{}}
}

func (r *runner) run(ctx context.Context, p plan) error {
	ctx, r.stop = context.WithCancelCause(ctx)
	defer r.stop(nil)
	for _, s := range p.first {
		r.runStep(ctx, s)
	}
	var beside sync.WaitGroup
	for _, s := range p.beside {
		beside.Go(func() { r.runStep(ctx, s) })
	}
	for _, s := range p.then {
		r.runStep(ctx, s)
	}
	beside.Wait()
	return context.Cause(ctx)
}

// runStep does nothing after a failure, because the context has ended then.
func (r *runner) runStep(ctx context.Context, s step) {
	start := time.Now()
	cmd := exec.CommandContext(ctx, s.args[0], s.args[1:]...)
	cmd.Dir = s.dir
	cmd.Env = append(cmd.Environ(), s.env...)
	// The go command passes no signal on to its tests, so the whole group is interrupted, as by a terminal.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGINT) }
	cmd.WaitDelay = 10 * time.Second
	from, to := io.Pipe()
	cmd.Stdout, cmd.Stderr = to, to
	rest := make(chan string)
	go func() { rest <- r.follow(ctx, s, from) }()
	err := cmd.Run()
	to.Close()
	text := <-rest
	if err != nil {
		r.fail(ctx, text, fmt.Errorf("the step %q has failed: %w", s.title, err))
		return
	}
	for _, line := range skipNotice.FindAllString(text, -1) {
		r.noteSkip(line, s.title)
	}
	r.log.Printf("ok %4.0f s  %s", time.Since(start).Seconds(), s.title)
}

func (r *runner) fail(ctx context.Context, output string, err error) {
	if ctx.Err() == nil {
		r.stop(err)
		r.log.Print(output)
	}
}

// An event is a line of go test -json.
type event struct {
	Action, Package, Test, Output string
	Elapsed                       float64
}

var (
	// skipNotice matches the line by which a script says that it has left something out.
	skipNotice = regexp.MustCompile(`(?im)^.*\b(skipped|nothing was checked)\b.*$`)
	// logLine matches a message of a test, or a command in the log of a .txtar script.
	logLine = regexp.MustCompile(`(?m)^\s*(?:\w+\.go:\d+:|>) (.*)`)
)

// slowSeconds is the time from which the tests of a package get a line of their own.
const slowSeconds = 20

// follow reads the output of a step, and stops the run as soon as a test fails. It returns the lines that are not from tests.
func (r *runner) follow(ctx context.Context, s step, from io.Reader) string {
	var rest strings.Builder
	pending := map[string][]event{} // by package, the output of the tests that have not passed
	for lines := bufio.NewReader(from); ; {
		line, err := lines.ReadString('\n')
		if err != nil {
			return rest.String() + line
		}
		var e event
		err = json.Unmarshal([]byte(line), &e)
		name := strings.TrimSpace(strings.TrimPrefix(e.Package, modulePath) + " " + e.Test)
		switch {
		case err != nil:
			rest.WriteString(line)
		case e.Action == "build-output":
			rest.WriteString(e.Output)
		case e.Action == "output" && !strings.HasPrefix(e.Output, "=== "):
			pending[e.Package] = append(pending[e.Package], e)
		case e.Action == "fail" && !strings.Contains(e.Test, "/"): // after a subtest, its parent may print logs
			r.fail(ctx, rest.String()+outputOf(e.Test, pending[e.Package]), fmt.Errorf("%s has failed in the step %q", name, s.title))
		case e.Action == "skip" && e.Test != "" && !s.isQuick:
			r.noteSkip(lastMessage(outputOf(e.Test, pending[e.Package])), name)
		case e.Action == "pass" && e.Test == "" && e.Elapsed >= slowSeconds:
			r.log.Printf("   %4.0f s    %s", e.Elapsed, name)
		}
		if e.Action == "pass" || e.Action == "skip" {
			pending[e.Package] = slices.DeleteFunc(pending[e.Package], func(o event) bool { return o.Test == e.Test })
		}
	}
}

// outputOf returns the output of a test and its subtests, or all output if test is "".
func outputOf(test string, events []event) string {
	var text strings.Builder
	for _, e := range events {
		if test == "" || strings.HasPrefix(e.Test+"/", test+"/") {
			text.WriteString(e.Output)
		}
	}
	return text.String()
}

func lastMessage(output string) string {
	messages := logLine.FindAllStringSubmatch(output, -1)
	if len(messages) == 0 {
		return "no reason given"
	}
	return messages[len(messages)-1][1]
}

func (r *runner) noteSkip(reason, test string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.skipped[reason] = append(r.skipped[reason], test)
}

func (r *runner) countSkipped() (n int) {
	for _, tests := range r.skipped {
		n += len(tests)
	}
	return n
}

func (r *runner) skippedByReason() (lines []string) {
	for _, reason := range slices.Sorted(maps.Keys(r.skipped)) {
		lines = append(lines, reason+": "+some(r.skipped[reason]))
	}
	return lines
}

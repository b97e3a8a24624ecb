package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/client/lockertest/testnode"
)

const (
	// maxTestLine limits a line of input of --test-node. No lock has a longer name.
	maxTestLine = 64 << 10
	// parentCheck is the time between two looks at the parent of a test node.
	parentCheck = 200 * time.Millisecond
	// releaseTime is how long the clients of a killed test have to release their locks.
	releaseTime = 10 * time.Second
)

// serveTestNode is --test-node. It serves a private node until the test has ended, and returns the exit code.
//
// At SIGTERM, SIGINT or SIGHUP, the node stops and removes its directory. It does the same when its input or its parent has
// ended, but first gives its clients up to 10 s to release their locks. If the node itself gets SIGKILL, its directory
// lockertest* remains.
func serveTestNode(in io.Reader, signals <-chan os.Signal, stdout, stderr io.Writer) int {
	parent := os.Getppid()
	// The node must outlive a kill of the test's process group, to remove its directory. The call
	// fails only if this process has a group of its own already.
	_, _ = syscall.Setsid()
	node, err := testnode.Start()
	if err != nil {
		return printError(stderr, err)
	}
	fmt.Fprintf(stdout, "%s\nok\n", strings.Join(node.Environ(), "\n"))
	answered := make(chan error, 1)
	go func() { answered <- answerTest(in, stdout, node.Break) }()
	abandoned, err := awaitTestEnd(parent, answered, node.Done(), signals)
	if abandoned { // a lockersh that outlives the node would retry its release for ever
		ctx, cancel := context.WithTimeout(context.Background(), releaseTime)
		defer cancel()
		node.AwaitUnused(ctx)
	}
	if err = errors.Join(err, node.Close()); err != nil {
		return printError(stderr, err)
	}
	return exitOK
}

// awaitTestEnd reports whether the test has ended without a signal to the node. It also watches the parent, because a
// fork of a killed test may keep the input open.
func awaitTestEnd(parent int, answered <-chan error, stopped <-chan struct{}, signals <-chan os.Signal) (abandoned bool, _ error) {
	for look := time.Tick(parentCheck); os.Getppid() == parent; {
		select {
		case err := <-answered:
			return true, err
		case <-stopped:
			return false, errors.New("the test node has stopped by itself: check that the directory for temporary files has free space")
		case <-signals:
			return false, nil
		case <-look:
		}
	}
	return true, nil
}

// answerTest answers each line of the input with one line, until the input ends.
func answerTest(in io.Reader, out io.Writer, breakLock func(name string) error) error {
	lines := bufio.NewScanner(in)
	lines.Buffer(nil, maxTestLine)
	for lines.Scan() {
		err := errors.New("unknown command: write break NAME")
		if name, isBreak := strings.CutPrefix(lines.Text(), "break "); isBreak {
			err = breakLock(name)
		}
		if err != nil {
			fmt.Fprintln(out, "error", oneLine(err))
		} else {
			fmt.Fprintln(out, "ok")
		}
	}
	if errors.Is(lines.Err(), bufio.ErrTooLong) {
		return usagef("a line of the input has more than %d bytes: write break NAME", maxTestLine)
	}
	return lines.Err()
}

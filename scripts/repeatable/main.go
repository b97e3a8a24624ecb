// Command repeatable runs a "go test" of cluster/simulation with a runtime in which each seed repeats exactly.
// Run it in the module's root:
//
//	go run ./scripts/repeatable go test -v ./cluster/simulation
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"

	"github.com/lockerd/lockerd/jepsen/overlay"
)

func main() {
	err := run(os.Args[1:])
	if err != nil {
		fmt.Fprintln(os.Stderr, "repeatable:", err)
		os.Exit(1)
	}
}

func run(command []string) error {
	if len(command) == 0 {
		return errors.New("the command is missing; try: go test ./cluster/simulation")
	}
	root, err := os.Getwd()
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "lockerd-overlay-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	signal.Notify(make(chan os.Signal, 1), os.Interrupt) // the terminal interrupts the command too
	cmd, err := overlay.Repeatable(context.Background(), root, dir, nil, command...)
	if err != nil {
		return err
	}
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	return cmd.Run()
}

// Caller is the Go client of clients_test.go, which describes what it does.
package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/signal"
	"time"

	"github.com/lockerd/lockerd/client"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	timeout, _ := time.ParseDuration(os.Args[2] + "s")
	var options []client.Option
	if lease, _ := time.ParseDuration(os.Args[3] + "s"); lease > 0 {
		options = append(options, client.Lease(lease))
	}
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		cancel()
	}()
	err := client.Do(limited, os.Args[1], func(ctx context.Context, _ *client.Hold) error {
		fmt.Println("held")
		<-ctx.Done()
		return nil
	}, options...)
	if ctx.Err() != nil {
		time.Sleep(5 * time.Minute)
	}
	if err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
}

// Goservice is the counterpart of service.py.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/exec"
	"sync"
	"time"

	"github.com/lockerd/lockerd/client"
)

func main() {
	mode, lock := os.Args[1], os.Args[2]
	var options []client.Option
	if mode == "leased" {
		options = append(options, client.Lease(30*time.Second))
	}
	do := func(name string, work func() error) {
		err := client.Do(context.Background(), name, func(context.Context, *client.Hold) error { return work() }, options...)
		if err != nil {
			log.Fatal(err)
		}
	}
	announce := sync.OnceFunc(func() { fmt.Println("held") })
	switch mode {
	case "busy":
		var workers sync.WaitGroup
		for i := range 8 {
			workers.Go(func() {
				for range 10_000 {
					do(fmt.Sprint(lock, "-", i%5), func() error { announce(); time.Sleep(time.Millisecond); return nil })
				}
			})
		}
		workers.Wait()
	case "twice", "leased":
		for range 2 {
			do(lock, func() error { time.Sleep(time.Second / 2); return nil })
		}
	case "idle":
		do(lock, func() error { announce(); time.Sleep(10 * time.Minute); return nil })
	case "parent":
		child := exec.Command("sh", "-c", "echo held; exec cat")
		child.Stdin, child.Stdout = os.Stdin, os.Stdout
		do(lock, child.Run)
	}
}

// Goholder takes the lock $LOCK, and works in its own process like a worker of internal/test/testjob. After
// a loss, it needs ten more steps to save its work.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/exec"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/client"
)

func main() { check(client.Do(context.Background(), os.Getenv("LOCK"), work)) }

func work(ctx context.Context, h *client.Hold) error {
	stop := context.AfterFunc(ctx, func() { fmt.Println("told of the loss") })
	defer stop()
	check(exec.Command("env", fmt.Sprint("LOCKER_FENCE=", h.Fence()), "job", "true").Run())
	for _, name := range []string{"../flock1", "worker1"} {
		f := open(name)
		defer f.Close()
		check(syscall.Flock(int(f.Fd()), syscall.LOCK_EX))
		fmt.Fprintln(f, os.Getpid())
	}
	journal := open("../journal")
	for left := 10; left > 0; {
		if ctx.Err() != nil {
			left--
		}
		_, err := os.Stat("finish")
		if err == nil {
			return nil
		}
		fmt.Fprintln(journal, "first step")
		time.Sleep(100 * time.Millisecond)
	}
	return nil
}

func open(name string) *os.File {
	f, err := os.OpenFile(name, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o644)
	check(err)
	return f
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

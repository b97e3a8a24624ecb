package client_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/client/lockertest"
)

// The examples use a test server. A real program calls client.Do, or client.NewClient.
func Example() {
	server, err := lockertest.New()
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()

	err = server.Client().Do(context.Background(), "nightly", func(ctx context.Context, h *client.Hold) error {
		fmt.Println("working under fence", h.Fence()) // ctx ends if the lock is lost
		return nil
	})
	fmt.Println(err)
	// Output:
	// working under fence 1
	// <nil>
}

// The leader of a service publishes its address as its reason, and any other program finds it there.
// docs/guides/leader-election.md has a whole service.
func ExampleClient_Holders() {
	server, err := lockertest.New()
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()
	c, ctx := server.Client(), context.Background()

	leader, err := c.Lock(ctx, "scheduler", client.Reason("w1:8080"), client.Lease(15*time.Second))
	if err != nil {
		fmt.Println(err)
		return
	}
	defer leader.Unlock()

	holds, err := c.Holders(ctx, "scheduler")
	for _, h := range holds {
		fmt.Println(h.Reason, "leads with fence", h.Fence)
	}
	fmt.Println(err)
	// Output:
	// w1:8080 leads with fence 1
	// <nil>
}

// Three callers want one of two licences, and do not wait.
func ExampleClient_Lock() {
	server, err := lockertest.New()
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()

	for range 3 {
		h, err := server.Client().Lock(context.Background(), "licence", client.Slots(2), client.Try())
		if err != nil {
			fmt.Println("busy:", errors.Is(err, client.ErrBusy))
			break
		}
		defer h.Unlock()
		fmt.Println("got a", h.Name())
	}
	// Output:
	// got a licence
	// got a licence
	// busy: true
}

// The timers of two hosts fire, and the report is sent once.
func ExampleOnce() {
	server, err := lockertest.New()
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()

	send := func(context.Context, *client.Hold) error {
		fmt.Println("sent")
		return nil
	}
	for range 2 {
		err := server.Client().Do(context.Background(), "report", send, client.Once(10*time.Minute))
		if errors.Is(err, client.ErrSkipped) {
			fmt.Println("skipped")
		}
	}
	// Output:
	// sent
	// skipped
}

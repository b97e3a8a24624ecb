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

// Each replica of a service runs this loop. One leads, and the others wait in the queue. The lease
// lets the next one take over if the leader's host dies or is cut off.
func Example_leaderElection() {
	server, err := lockertest.New()
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()
	ctx, shutDown := context.WithCancel(context.Background())
	defer shutDown()

	lead := func(ctx context.Context, h *client.Hold) error {
		fmt.Println("leading in term", h.Fence())
		if h.Fence() == 1 {
			_ = server.Break("leader") // an operator ends the first term
		} else {
			shutDown()
		}
		<-ctx.Done()
		return context.Cause(ctx)
	}
	for ctx.Err() == nil {
		err := server.Client().Do(ctx, "leader", lead, client.Lease(15*time.Second))
		fmt.Println("not leading:", err)
		time.Sleep(100 * time.Millisecond) // a lasting error must not make the loop spin
	}
	// Output:
	// leading in term 1
	// not leading: the lock was lost: broken by lockertest
	// leading in term 2
	// not leading: context canceled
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

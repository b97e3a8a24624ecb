// Gostdio holds the lock $LOCK until its input ends, with a lease of $LEASE seconds if that is set. It prints
// events like those of lockersh --stdio.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"time"

	"github.com/lockerd/lockerd/client"
)

func main() {
	var options []client.Option
	lease, err := time.ParseDuration(os.Getenv("LEASE") + "s")
	if err == nil {
		options = append(options, client.Lease(lease))
	}
	err = client.Do(context.Background(), os.Getenv("LOCK"), work, options...)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(`{"event":"released"}`)
}

func work(context.Context, *client.Hold) error {
	fmt.Println(`{"event":"granted"}`)
	_, err := io.Copy(io.Discard, os.Stdin)
	return err
}

// Chain is the Go row of the table; continuing_test.go says what it prints.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"
)

const rounds = 5_000_000

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 24*time.Hour)
	defer cancel()
	steps, err := os.OpenFile("go.steps", os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		log.Fatal(err)
	}
	value, step := int64(1), int64(0)
	for ticks := time.Tick(time.Millisecond); ctx.Err() == nil; <-ticks { // a tick is due after each step
		for range rounds {
			value = value * 48271 % 2147483647
		}
		step++
		host, _ := os.Hostname()
		fmt.Fprintln(steps, step, host)
		_, err := os.Stat("end")
		if err == nil {
			fmt.Println("result", step*rounds, value)
			return
		}
	}
	fmt.Println("result 0 0")
}

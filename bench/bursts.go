package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"text/tabwriter"
	"time"
)

// This file measures bursts: many calls of one program ask for one pool at once.

const (
	inBurst    = -1                    // in place of the number of a thread
	burstSlots = 50                    // as in the drivers
	farAway    = 40 * time.Millisecond // the round trip to a distant node
	burstTime  = 5 * time.Minute       // a burst that takes longer fails
)

// measureBursts prints what a call costs in a burst of each size. A driver fails if its calls lose their order.
func (o *options) measureBursts(ctx context.Context, out io.Writer, all []*library) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintf(w, "bursts for a pool of %d slots; servers: %d; rounds: %d\n\nlibrary\tcalls\tms for each call\tCPU ms\n", burstSlots, o.servers, o.rounds)
	for _, l := range all {
		err := o.burstsOf(ctx, w, l)
		if err != nil {
			return errors.Join(fmt.Errorf("measure the bursts of %s: %w", l.name(), err), w.Flush())
		}
	}
	return w.Flush()
}

func (o *options) burstsOf(ctx context.Context, w io.Writer, l *library) error {
	d, err := startDriver(ctx, l.env, l.command)
	if err != nil {
		return err
	}
	defer d.stop()
	_, err = d.run(200, 0, burstTime) // a warm-up
	if err != nil {
		return err
	}
	for _, calls := range o.bursts {
		var times, cpu []float64
		for range o.rounds {
			c, err := d.run(calls, 0, burstTime)
			if err != nil {
				return err
			}
			times, cpu = append(times, 1000/c.turn[rate]), append(cpu, c.cpu)
		}
		fmt.Fprintf(w, "%s\t%d\t%.2f\t%.2f\n", l.name(), calls, median(times), median(cpu))
	}
	return nil
}

// distant returns an address that leads to a server, with a round trip of farAway. It works until ctx ends.
func distant(ctx context.Context, server string) (string, error) {
	ln, err := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	context.AfterFunc(ctx, func() { ln.Close() })
	go func() {
		for {
			near, err := ln.Accept()
			if err != nil {
				return
			}
			go relay(ctx, near, server)
		}
	}()
	return ln.Addr().String(), nil
}

func relay(ctx context.Context, near net.Conn, server string) {
	defer near.Close()
	far, err := new(net.Dialer).DialContext(ctx, "tcp", server)
	if err != nil {
		return
	}
	var both sync.WaitGroup
	both.Go(func() { copyLate(far, near) })
	both.Go(func() { copyLate(near, far) })
	both.Wait()
}

// copyLate delays each byte by half of farAway, without lowering the throughput. It closes dst at the end of src.
func copyLate(dst, src net.Conn) {
	type packet struct {
		data []byte
		due  time.Time
	}
	packets := make(chan packet, 1024)
	go func() {
		defer close(packets)
		buffer := make([]byte, 16<<10)
		for {
			n, err := src.Read(buffer)
			if err != nil {
				return
			}
			packets <- packet{append([]byte(nil), buffer[:n]...), time.Now().Add(farAway / 2)}
		}
	}()
	for p := range packets {
		time.Sleep(time.Until(p.due))
		_, _ = dst.Write(p.data) // after a failure, the other direction ends src
	}
	dst.Close()
}

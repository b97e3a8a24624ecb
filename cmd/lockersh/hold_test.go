package main

import (
	"errors"
	"net"
	"path/filepath"
	"reflect"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/transport"
)

// fakeServer starts a lock server, and returns the path of its socket. The server handles the
// protocol's greeting itself, and calls answer for all other requests. If answer returns nil, the
// server closes the connection.
func fakeServer(t *testing.T, answer func(transport.Request) []byte) string {
	t.Helper()
	ln, err := net.Listen("unix", filepath.Join(t.TempDir(), "s"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ln.Close() })
	serve := func(c net.Conn) {
		defer c.Close()
		for r := transport.NewReader(c); ; {
			q, err := r.Next()
			if err != nil {
				return
			}
			var reply []byte
			switch q.Verb {
			case transport.VerbProto:
				reply = transport.AppendProto(nil, "fake")
			case transport.VerbVersion:
				reply = transport.AppendVersion(nil, "9.9", time.Now())
			default:
				reply = answer(q)
			}
			if reply == nil {
				return
			}
			_, _ = c.Write(reply)
		}
	}
	go func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			go serve(c)
		}
	}()
	return ln.Addr().String()
}

// granted returns the answer that the requester holds its locks with fence 7.
func granted(q transport.Request) []byte {
	return transport.Status{Owner: q.User, Locked: true, Locks: q.Locks, Fence: 7}.Append(nil, 2)
}

// The holder's scripts and the simulation pass the terms on without an encoding.
func TestWillHasAllTerms(t *testing.T) {
	for _, field := range reflect.VisibleFields(reflect.TypeFor[holder.Terms]()) {
		if !field.IsExported() || field.Tag.Get("json") == "-" {
			t.Errorf("the shepherd does not get %s", field.Name)
		}
	}
	var sent, got will
	sent.Checkpoints = holder.Checkpoints{Restores: true, NotHereStatus: 171}
	err := got.decode(sent.encode())
	if err != nil || got.Checkpoints != sent.Checkpoints {
		t.Errorf("got %+v, %v; want %+v", got.Checkpoints, err, sent.Checkpoints)
	}
}

// The first LOCK is granted, but its answer is lost, and the hold is broken before the second one.
func TestGrantThatEndsUnheardIsALossOnlyForLockersh(t *testing.T) {
	table := fsm.New()
	ask := schema.Acquire{Owner: "ann", Locks: []string{"a"}, Extras: schema.Extras{Notice: 1000}}
	var refusal string
	for _, c := range []schema.Command{schema.UseFormat{Format: schema.LatestFormat}, ask, schema.Break{Locks: ask.Locks, By: "root"}, ask} {
		refusal = table.Apply(schema.Entry{Proposals: []schema.Proposal{{Command: c}}}).Results[0].Reason
	}
	var asked atomic.Bool
	server := fakeServer(t, func(q transport.Request) []byte {
		if q.Verb != transport.VerbLock {
			return transport.Status{Owner: q.User, Locks: q.Locks}.Append(nil, 2)
		}
		isRepeat := asked.Swap(true)
		if !isRepeat {
			return nil
		}
		return transport.Status{Fault: &transport.Fault{Word: transport.WordRefused, Text: refusal}}.Append(nil, 2)
	})
	l, err := client.New(client.Options{Hosts: []string{server}, Locks: ask.Locks})
	if err != nil {
		t.Fatal(err)
	}
	err = l.Lock(t.Context())
	if !errors.Is(err, client.ErrRefused) || errors.Is(err, client.ErrLost) || exitStatus(err) != exitLost {
		t.Errorf("got %v, with the status %d; want a refusal with the status %d", err, exitStatus(err), exitLost)
	}
}

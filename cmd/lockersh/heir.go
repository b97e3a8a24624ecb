package main

import (
	"context"
	"encoding/json"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/local"
	"github.com/lockerd/lockerd/job"
	"github.com/lockerd/lockerd/transport"
)

const (
	// On a host without a node, nothing but a release ends a hold. So the shepherd there tries for
	// unwatchedTime.
	unwatchedTime = time.Hour
	// heirDelay is the pause between two tries to reach a server.
	heirDelay = 500 * time.Millisecond
)

// keptLock describes a hold to the process that keeps it after lockersh: the shepherd, or the keeper
// of --exec. Names may contain any bytes, so they are in the form of transport.ToUTF8.
type keptLock struct {
	PID     int
	User    string
	Hosts   []string
	Port    string
	Family  client.Family
	Local   bool
	Locks   []string
	Fence   uint64
	Request [16]byte

	Since, Limit, Once, Lease, Notice time.Duration
	OnLostRun                         string
	Unwatched                         bool // no node watches the process

	// Only the keeper needs these.
	ID         string // the mark of the command's processes: see newID
	LostSignal syscall.Signal
	Grace      time.Duration
	WaitAll    bool
}

// describe describes the hold l, which is tied to the process pid.
func (s *settings) describe(l *client.Locker, pid int) keptLock {
	g, o := l.Grant(), &s.locker
	return keptLock{
		PID: pid, User: transport.ToUTF8(l.User()),
		Hosts: transport.ListToUTF8(o.Hosts), Port: transport.ToUTF8(o.Port), Family: o.Family, Local: s.local,
		Locks: transport.ListToUTF8(g.Locks), Fence: g.Fence, Request: g.ID,
		Since: g.Since, Limit: o.HoldLimit, Once: o.Once, Lease: o.Lease, Notice: o.Notice, OnLostRun: transport.ToUTF8(s.onLostRun),
		LostSignal: s.job.LostSignal, Grace: s.job.Grace, WaitAll: s.job.WaitAll,
	}
}

func (k keptLock) encode() []byte {
	text, _ := json.Marshal(k) // cannot fail for these types
	return text
}

// adopt takes the hold over.
func (k keptLock) adopt() (*client.Locker, error) {
	o := client.Options{
		PID: k.PID, User: transport.FromUTF8(k.User), Hosts: transport.ListFromUTF8(k.Hosts), Port: transport.FromUTF8(k.Port), Family: k.Family,
		Locks: transport.ListFromUTF8(k.Locks), All: len(k.Locks) > 1, HoldLimit: k.Limit, Once: k.Once, Lease: k.Lease, Notice: k.Notice,
		Autounlock: true, KeepOnClose: true, ConnectTries: int(unwatchedTime / heirDelay), ConnectDelay: heirDelay,
	}
	if k.Local {
		o.Dial = local.Dial
	}
	if k.Fence == 0 { // a server of IPC::Locker knows a hold only by its owner, and grants it again
		ctx, cancel := context.WithTimeout(context.Background(), releaseTime)
		defer cancel()
		o.Try = true
		return client.Acquire(ctx, o)
	}
	return client.Adopt(o, client.Grant{Locks: o.Locks, Fence: k.Fence, ID: k.Request, Since: k.Since})
}

// inherit runs in the shepherd when lockersh has ended before its job. It does what lockersh would
// have done: see job.AtShepherd.
func inherit(j *job.Job, will []byte) {
	var k keptLock
	var l *client.Locker
	err := json.Unmarshal(will, &k)
	if err == nil {
		l, err = k.adopt()
	}
	switch {
	case err != nil && j != nil:
		j.Wait() // the hold is still tied to this process
	case err != nil:
	case j == nil:
		release(l)
	default:
		r := &lockedJob{job: j, lock: l, heir: true, patience: releaseTime, onLost: lostHook{command: transport.FromUTF8(k.OnLostRun)}}
		if k.Unwatched && k.Lease == 0 {
			r.patience = unwatchedTime
		}
		r.lossKnown = j.Losing()
		r.keep()
		r.onLost.wait(nil)
	}
}

package main

import (
	"context"
	"encoding/json"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/cmd/internal/docker"
	"github.com/lockerd/lockerd/cmd/internal/holdref"
	"github.com/lockerd/lockerd/job"
	"github.com/lockerd/lockerd/transport"
)

const (
	// longReleaseTime is how long the shepherd tries to release a hold with keptLock.MustRelease.
	longReleaseTime = time.Hour
	// heirDelay is the pause between two tries to reach a server.
	heirDelay = 500 * time.Millisecond
)

// keptLock describes a hold to the process that keeps it after lockersh: the shepherd, or the keeper
// of --exec. Names may contain any bytes, so they are in the form of transport.ToUTF8.
type keptLock struct {
	holdref.Ref
	PID     int
	Common  uint64 // see settings.jobFence
	Slots   []uint32
	Takes   []uint32
	Request [16]byte

	Since, Limit, Once, Lease, Failover, Notice time.Duration
	OnLostRun                                   string
	// MustRelease says that the end of the process cannot replace a release: no node watches the
	// process, or --once-retry needs the exit status.
	MustRelease bool
	Log         *jobLog       // nil without --log
	Docker      *docker.Setup // nil without a relay
	containers  *containers   // decode makes it from Docker

	// Only the keeper needs these.
	ID         string // the mark of the command's processes: see newID
	LostSignal syscall.Signal
	Grace      time.Duration
	WaitAll    bool
}

// describe describes the hold l, which is tied to the process pid.
func (s *settings) describe(l *client.Locker, pid int) *keptLock {
	g, o := l.Grant(), &s.locker
	return &keptLock{
		Ref: holdref.Of(l, o, s.config, s.local),
		PID: pid, Common: s.commonFence, Request: g.ID, Slots: g.Slots, Takes: g.Takes,
		Since: g.Since, Limit: o.HoldLimit, Once: o.Once, Lease: o.Lease, Failover: o.Failover, Notice: o.Notice,
		OnLostRun: transport.ToUTF8(s.onLostRun), Log: s.log,
		LostSignal: s.job.LostSignal, Grace: s.job.Grace, WaitAll: s.job.WaitAll,
	}
}

func (k *keptLock) encode() []byte {
	text, _ := json.Marshal(k) // cannot fail for these types
	return text
}

// decode reads the result of encode. From then on, this process uses the configuration of lockersh.
func (k *keptLock) decode(text []byte) error {
	if err := json.Unmarshal(text, k); err != nil {
		return err
	}
	if k.Docker != nil {
		k.containers = &containers{Setup: *k.Docker}
	}
	k.PinConfig()
	return nil
}

// hold returns the hold in the form that package client needs. The job may be nil.
func (k *keptLock) hold(j *job.Job) (client.Options, client.Grant) {
	o := k.Options()
	o.PID, o.HoldLimit, o.Once = k.PID, k.Limit, k.Once
	o.Lease, o.Failover, o.Notice = k.Lease, k.Failover, k.Notice
	o.Autounlock, o.KeepOnClose = true, true
	o.ConnectTries, o.ConnectDelay = int(longReleaseTime/heirDelay), heirDelay
	if j != nil && k.Failover > 0 {
		setDeadlineHooks(&o, j, k.containers)
	}
	return o, client.Grant{Locks: o.Locks, Fence: k.Fence, ID: k.Request, Since: k.Since, Slots: k.Slots, Takes: k.Takes}
}

// adopt takes the hold over. The job may be nil.
func (k *keptLock) adopt(j *job.Job) (*client.Locker, error) {
	o, grant := k.hold(j)
	if k.Fence == 0 { // a server of IPC::Locker knows a hold only by its owner, and grants it again
		ctx, cancel := context.WithTimeout(context.Background(), releaseTime)
		defer cancel()
		o.Try = true
		return client.Acquire(ctx, o)
	}
	return client.Adopt(o, grant)
}

// inherit runs in the shepherd when lockersh has ended before its job. It does what lockersh would
// have done: see job.Heir.
func inherit(j *job.Job, will []byte) {
	var k keptLock
	var l *client.Locker
	hasJob.Store(true)
	defer flushMessages()
	err := k.decode(will)
	if err == nil {
		k.containers.order(docker.Order{End: syscall.SIGTERM, Ending: true}) // no server may be in reach
		l, err = k.adopt(j)
	}
	switch {
	case err != nil && j != nil:
		j.Wait() // the hold is still tied to this process
	case err != nil:
	case j == nil:
		release(l)
	default:
		r := &lockedJob{commonFence: k.Common, job: j, lock: l, heir: true, patience: releaseTime, onLost: lostHook{command: transport.FromUTF8(k.OnLostRun)}}
		if k.MustRelease {
			r.patience = longReleaseTime
		}
		r.containers, r.lostSignal, r.lossKnown = k.containers, k.LostSignal, j.Losing()
		r.log = k.Log.inherited()
		r.cutShort(syscall.SIGTERM, true)
		r.keep()
		r.onLost.wait(nil)
	}
}

// standIn runs in the shepherd while lockersh is stopped, and renews a hold with --failover. If the hold
// is lost, the job pauses at its deadline, and lockersh ends it when it continues.
func standIn(ctx context.Context, j *job.Job, will []byte) {
	var k keptLock
	if k.decode(will) == nil {
		o, grant := k.hold(j)
		_ = client.StandIn(ctx, o, grant)
	}
}

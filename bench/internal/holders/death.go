package holders

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"time"

	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// Death is a test that kills holders, and measures the time until a waiter's command begins.
type Death struct {
	Runs int             `json:"runs"`
	TTLs []time.Duration `json:"ttls_ns"` // lease times, for lockers that use leases
}

const maxRuns = 10_000

// Validate returns what is wrong with the test, or nil.
func (t Death) Validate() error {
	errs := []error{checkRange("--runs", t.Runs, 1, maxRuns)}
	if len(t.TTLs) == 0 {
		errs = append(errs, errors.New("--ttl: give at least one"))
	}
	for _, ttl := range t.TTLs {
		errs = append(errs, validTTL(ttl))
	}
	return errors.Join(errs...)
}

// victim says which of a holder's processes are killed.
type victim struct {
	name     string
	includes func(pid, client, command int) bool
}

var victims = []victim{
	{"command and lock client", func(_, _, _ int) bool { return true }},
	{"lock client alone", func(pid, client, _ int) bool { return pid == client }},
	{"command alone", func(pid, _, command int) bool { return pid == command }},
}

// Spread summarizes the measured times of several deaths, in milliseconds.
type Spread struct {
	Runs int     `json:"runs"`
	P50  float64 `json:"p50_ms"`
	P99  float64 `json:"p99_ms"`
	Max  float64 `json:"max_ms"`
	// Beside counts how often the next command began while the previous holder's command was
	// still running.
	Beside int `json:"beside_the_dead_ones_command"`
}

// spread uses the nearest rank for its quantiles, so each of them is a measured value.
func spread(all []time.Duration) Spread {
	if len(all) == 0 {
		return Spread{}
	}
	sorted := slices.Sorted(slices.Values(all))
	rank := func(percent int) float64 {
		return ms(sorted[max(1, (len(sorted)*percent+99)/100)-1])
	}
	return Spread{Runs: len(all), P50: rank(50), P99: rank(99), Max: ms(sorted[len(sorted)-1])}
}

func ms(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }

// Run runs the test with every locker, one after the other.
func (t Death) Run(ctx context.Context, s Setup) (DeathReport, error) {
	ctx, cancel := context.WithTimeout(ctx, t.limit())
	defer cancel()
	r := DeathReport{Death: t, Machine: machine()}
	ours, err := t.system(ctx, s, lockersh(s.Lockerd), t.TTLs[0])
	if err != nil {
		return r, fmt.Errorf("%s: %w", ours.Title, err)
	}
	r.Systems = append(r.Systems, ours)
	for _, ttl := range t.TTLs {
		d := DeathSystem{Title: etcdTitle(ttl), Missing: leftOut}
		if s.Etcd != nil {
			d, err = t.system(ctx, s, etcd(s.Etcd, ttl), ttl)
		}
		if err != nil {
			return r, fmt.Errorf("%s: %w", d.Title, err)
		}
		r.Systems = append(r.Systems, d)
	}
	return r, nil
}

// limit is an upper bound for the duration of the whole test.
func (t Death) limit() time.Duration {
	each := clientTime
	for _, ttl := range t.TTLs {
		each += clientTime + 2*ttl
	}
	return time.Duration(t.Runs*len(victims)) * each
}

func (t Death) system(ctx context.Context, s Setup, l *locker, lease time.Duration) (DeathSystem, error) {
	d := DeathSystem{Title: l.title, About: l.about}
	for _, v := range victims {
		var all []time.Duration
		beside := 0
		for i := range t.Runs {
			x := death{Setup: s, l: l, from: i, lock: fmt.Sprintf("%c-%d", v.name[0], len(d.Rows)*t.Runs+i), lease: lease}
			took, still, err := x.measure(ctx, v)
			if ctx.Err() != nil {
				return d, context.Cause(ctx)
			}
			if err != nil {
				return d, fmt.Errorf("%s, run %d: %w", v.name, i+1, err)
			}
			all = append(all, took)
			if still {
				beside++
			}
		}
		row := spread(all)
		row.Beside = beside
		d.Rows = append(d.Rows, row)
	}
	return d, nil
}

// death is one run of Death.
type death struct {
	Setup
	l     *locker
	from  int // index of the server that the holder asks first
	lock  string
	lease time.Duration
}

// measure kills a holder while another client waits for its lock. It returns the time until the
// waiter's command began, and whether the holder's command was still running then.
func (x death) measure(ctx context.Context, v victim) (took time.Duration, beside bool, err error) {
	holders, err := listen(x.Dir, "holder")
	if err != nil {
		return 0, false, err
	}
	defer holders.Close()
	nexts, err := listen(x.Dir, "next")
	if err != nil {
		return 0, false, err
	}
	defer nexts.Close()

	holder, err := x.l.run(x.Dir, x.from, x.lock, x.Job, holdCommand, holders.name())
	if err != nil {
		return 0, false, err
	}
	var family []*os.Process // of the holder, before the kill
	defer func() {
		kill(append(holder.family(), family...))
		<-holder.ended
	}()
	conn, said, err := holders.accept(ctx, holder, clientTime)
	if err != nil {
		return 0, false, err
	}
	defer conn.Close()
	command, err := readValue(said, "hold")
	if err != nil {
		return 0, false, err
	}

	next, err := x.l.run(x.Dir, x.from+1, x.lock, x.Job, stampCommand, nexts.name(), fmt.Sprint(command))
	if err != nil {
		return 0, false, err
	}
	defer func() {
		limit := endTime
		if err != nil {
			limit = 0 // after an error, kill the next client at once
		}
		err = errors.Join(err, next.end(ctx, limit))
	}()
	if err := x.awaitWaiter(ctx); err != nil {
		return 0, false, err
	}
	// A lease is renewed three times per lease time. Kill at a random moment between two renewals.
	if ctxtime.Sleep(ctx, rand.N(x.lease/3)) != nil {
		return 0, false, context.Cause(ctx)
	}
	family = holder.family()
	doomed := slices.DeleteFunc(slices.Clone(family), func(p *os.Process) bool { return !v.includes(p.Pid, holder.cmd.Process.Pid, command) })
	if len(doomed) == 0 {
		return 0, false, errors.New("the holder ended before it was killed")
	}
	began := monotonic()
	kill(doomed)

	after, told, err := nexts.accept(ctx, next, clientTime+2*x.lease)
	if err != nil {
		return 0, false, err
	}
	defer after.Close()
	line, err := told.ReadString('\n')
	if err != nil {
		return 0, false, fmt.Errorf("the waiter's command ended early: %w", err)
	}
	var at int64
	if err := parseLine(line, "stamp", &at, &beside); err != nil {
		return 0, false, err
	}
	fmt.Fprintln(after, "seen")
	return time.Duration(at) - began, beside, nil
}

func (x death) awaitWaiter(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, clientTime)
	defer cancel()
	for {
		n, err := x.l.waiters(ctx, x.lock)
		if err == nil && n == 1 {
			return nil
		}
		if ctxtime.Sleep(ctx, pollEvery) != nil {
			return fmt.Errorf("wait until the next client is queued: %w: %d waiters, want 1: %w", context.Cause(ctx), n, err)
		}
	}
}

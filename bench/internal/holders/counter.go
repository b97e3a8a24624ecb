package holders

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"time"

	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// Counter is a test in which processes add 1 to a number in a file.
type Counter struct {
	Processes int           `json:"processes"` // how many run at the same time
	Times     int           `json:"times"`     // how often each process adds 1, each time with a new lock client
	Pauses    int           `json:"pauses"`    // number of holders to stop
	Pause     time.Duration `json:"pause_ns"`  // how long each is stopped
	TTL       time.Duration `json:"ttl_ns"`    // lease time, for lockers that use leases
}

const (
	maxProcesses = 200
	maxTimes     = 10_000
	maxPauses    = 1000
	maxTTL       = 10 * time.Minute
	minTTL       = 2 * time.Second // etcd's shortest lease: 3/2 of its election timeout, rounded up
)

// WithDefaults sets Pause if it is zero. The default is longer than the lease, and leaves etcd
// time to revoke an expired lease.
func (t Counter) WithDefaults() Counter {
	if t.Pause == 0 {
		t.Pause = 2*t.TTL + 2*time.Second
	}
	return t
}

// Validate returns what is wrong with the test, or nil.
func (t Counter) Validate() error {
	return errors.Join(
		checkRange("--processes", t.Processes, 2, maxProcesses), checkRange("--times", t.Times, 1, maxTimes),
		checkRange("--pauses", t.Pauses, 0, min(maxPauses, t.Processes*t.Times)),
		validTTL(t.TTL), pauseAbove(t.Pause, t.TTL),
	)
}

func checkRange(what string, n, least, most int) error {
	if n < least || n > most {
		return fmt.Errorf("%s %d: it can be %d to %d", what, n, least, most)
	}
	return nil
}

func validTTL(ttl time.Duration) error {
	if ttl < minTTL || ttl > maxTTL || ttl%time.Second != 0 {
		return fmt.Errorf("--ttl %v: it can be whole seconds from %v to %v", ttl, minTTL, maxTTL)
	}
	return nil
}

func pauseAbove(pause, ttl time.Duration) error {
	if pause <= ttl || pause > 2*maxTTL+time.Minute {
		return fmt.Errorf("--pause %v: it must be longer than a lease of %v, and at most 21m", pause, ttl)
	}
	return nil
}

// Count is the result of one run of Counter with one locker.
type Count struct {
	Increments int     `json:"increments"` // commands that reported their write
	Number     int     `json:"number"`     // the final number in the file, which starts at 0
	Lost       int     `json:"lost"`       // Increments minus Number
	Pauses     int     `json:"pauses"`     // holders that were stopped
	Failed     int     `json:"failed"`     // commands that never ran, or did not finish
	Why        string  `json:"why,omitempty"`
	Seconds    float64 `json:"seconds"`
}

// stopPoints chooses when to stop a holder. Each holder reads the file once, and the reads of a run
// are numbered from 1. The result has the numbers of the reads after which the holder is stopped.
// They are spread evenly over the run.
func stopPoints(reads, pauses int) map[int]bool {
	at := map[int]bool{}
	for i := range pauses {
		at[(i+1)*reads/(pauses+1)+1] = true
	}
	return at
}

const (
	clientTime = time.Minute      // longest wait for a grant, not counting the pauses
	endTime    = 30 * time.Second // longest wait for a lock client to end, after its command has ended
)

// counting is one run of Counter in progress.
type counting struct {
	Counter
	l     *locker
	dir   string
	file  string
	at    map[int]bool  // reads after which the holder is stopped; see stopPoints
	limit time.Duration // how long a lock client may take to start its command

	mu    sync.Mutex
	reads int
	count Count
}

// count runs the test once.
func (t Counter) count(ctx context.Context, s Setup, l *locker, pauses int) (Count, error) {
	c := &counting{
		Counter: t, l: l, dir: s.Dir, at: stopPoints(t.Processes*t.Times, pauses),
		file:  filepath.Join(s.Dir, "number"),
		limit: clientTime + time.Duration(pauses)*t.Pause,
	}
	if err := writeNumber(c.file, 0); err != nil {
		return Count{}, err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	began := monotonic()
	var all sync.WaitGroup
	for i := range t.Processes {
		all.Go(func() {
			if err := c.process(ctx, s.Job, i); err != nil {
				cancel(err)
			}
		})
	}
	all.Wait()
	if ctx.Err() != nil {
		return Count{}, context.Cause(ctx)
	}
	var err error
	if c.count.Number, err = readNumber(c.file); err != nil {
		return Count{}, err
	}
	c.count.Lost = c.count.Increments - c.count.Number
	c.count.Seconds = (monotonic() - began).Seconds()
	return c.count, nil
}

// process adds 1 again and again, each time with a new lock client.
func (c *counting) process(ctx context.Context, job string, i int) error {
	ln, err := listen(c.dir, fmt.Sprint("process-", i))
	if err != nil {
		return err
	}
	defer ln.Close()
	for range c.Times {
		lc, err := c.l.run(c.dir, i, "counter", job, incrementCommand, ln.name(), c.file)
		if err != nil {
			return err
		}
		err = c.increment(ctx, ln, lc)
		if over := lc.end(ctx, endTime); err == nil {
			err = over
		}
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if err != nil {
			c.mu.Lock()
			c.count.Failed++
			c.count.Why = err.Error()
			c.mu.Unlock()
		}
	}
	return nil
}

// increment talks to one command: it waits for the read, stops the holder if this read is a stop
// point, and waits for the write.
func (c *counting) increment(ctx context.Context, ln listener, lc *client) error {
	conn, said, err := ln.accept(ctx, lc, c.limit)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	if _, err := readValue(said, "read"); err != nil {
		return err
	}
	if c.stopsHere() {
		err := lc.pause(func() {
			// The test sends "write" while the command is stopped. So the command writes as soon
			// as the pause ends.
			fmt.Fprintln(conn, "write")
			_ = ctxtime.Sleep(ctx, c.Pause)
		})
		if err != nil {
			return err
		}
	} else {
		fmt.Fprintln(conn, "write")
	}
	if _, err := readValue(said, "wrote"); err != nil {
		return err
	}
	c.mu.Lock()
	c.count.Increments++
	c.mu.Unlock()
	return nil
}

func readValue(said *bufio.Reader, word string) (n int, err error) {
	line, err := said.ReadString('\n')
	if err != nil {
		return 0, fmt.Errorf("the command ended before it sent %q: %w", word, err)
	}
	err = parseLine(line, word, &n)
	return n, err
}

// stopsHere counts a read, and says whether to stop its holder.
func (c *counting) stopsHere() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.reads++
	if c.at[c.reads] {
		c.count.Pauses++
		return true
	}
	return false
}

// Run runs the test with every locker, one after the other.
func (t Counter) Run(ctx context.Context, s Setup) (CounterReport, error) {
	ctx, cancel := context.WithTimeout(ctx, t.limit())
	defer cancel()
	r := CounterReport{Counter: t, Machine: machine()}
	lockers := []*locker{unlocked(), lockersh(s.Lockerd), leased(s.Lockerd, t.TTL)}
	if s.Etcd != nil {
		lockers = append(lockers, etcd(s.Etcd, t.TTL))
	}
	for _, l := range lockers {
		c, err := t.column(ctx, s, l)
		if err != nil {
			return r, fmt.Errorf("%s: %w", c.Title, err)
		}
		r.Columns = append(r.Columns, c)
	}
	if s.Etcd == nil {
		r.Columns = append(r.Columns, CounterColumn{Title: etcdTitle(t.TTL), Missing: leftOut})
	}
	return r, nil
}

// limit is an upper bound for the duration of the whole test.
func (t Counter) limit() time.Duration {
	const lockers = 4
	return lockers * (2*clientTime + time.Duration(t.Processes*t.Times)*time.Second + time.Duration(t.Pauses)*t.Pause)
}

func (t Counter) column(ctx context.Context, s Setup, l *locker) (c CounterColumn, err error) {
	c = CounterColumn{Title: l.title, About: l.about}
	if c.Control, err = t.count(ctx, s, l, 0); err != nil || t.Pauses == 0 {
		return c, err
	}
	paused, err := t.count(ctx, s, l, t.Pauses)
	c.Paused = &paused
	return c, err
}

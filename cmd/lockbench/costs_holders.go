package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/conn/tie"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/rules/holdtime"
	"github.com/lockerd/lockerd/internal/test/loadgen"
	"github.com/lockerd/lockerd/systest/farm"
	"github.com/lockerd/lockerd/transport"
)

const (
	holderHosts  = 100
	holderNotice = 20 * time.Second // the default of the libraries
	holderStarts = 8                // how many programs connect at a time
)

// measureHolders measures a server whose clients are idle programs on hosts without a node. Each has
// a tie and a hold, and pings as the libraries do.
func (m *costs) measureHolders(ctx context.Context, builds []string, r *costsResult) error {
	err := allowFiles(2 * m.holders)
	if err != nil {
		return err
	}
	for i, build := range builds {
		percent, pings, err := m.holdIdly(ctx, build)
		if err != nil {
			return err
		}
		r.add(fmt.Sprintf("%d holders without a node: percent of a server's core", m.holders), i, percent)
		r.add(fmt.Sprintf("%d holders without a node: pings in a second", m.holders), i, pings)
	}
	return nil
}

func (m *costs) holdIdly(ctx context.Context, build string) (percent, pings float64, err error) {
	p := programOf(build)
	p.keys = true
	c, err := p.start(ctx, farm.Options{Args: noPidstat})
	if err != nil {
		return 0, 0, err
	}
	defer func() { err = errors.Join(err, c.Close()) }()
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	users, err := usersOf(c, min(m.holders, holderHosts))
	if err != nil {
		return 0, 0, err
	}
	programs := make([]idleProgram, m.holders)
	defer func() {
		for i := range programs {
			programs[i].close()
		}
	}()
	err = loadgen.Each(ctx, len(programs), holderStarts, func(_ context.Context, i int) error {
		return programs[i].start(ctx, c.Nodes[0].Client(), users[i%len(users)], i, cancel)
	})
	if err != nil {
		return 0, 0, err
	}
	// The first pings are spread over the longest interval, as if the programs had started at any time.
	var count atomic.Int64
	spread := min(holdtime.MaxRest, m.idle)
	for i := range programs {
		running.Go(func() { cancel(programs[i].ping(ctx, spread*time.Duration(i)/time.Duration(len(programs)), &count)) })
	}
	_ = ctxtime.Sleep(ctx, spread) // the cause is reported below
	count.Store(0)
	before, errBefore := processorTime(c.Nodes[0].PID())
	began := time.Now()
	_ = ctxtime.Sleep(ctx, m.idle)
	after, errAfter := processorTime(c.Nodes[0].PID())
	took := time.Since(began).Seconds()
	return 100 * (after - before).Seconds() / took, float64(count.Load()) / took, errors.Join(context.Cause(ctx), errBefore, errAfter)
}

// usersOf returns the credentials of n users. One user's share would not have room for all ties.
func usersOf(c *cluster, n int) (users []*keys.Credentials, err error) {
	for i := range n {
		id := identity
		id.Name = fmt.Sprint("user", i)
		creds, err := keys.Load(keys.Files{Keys: c.keyFile(keys.Client)}, id)
		if err != nil {
			return nil, err
		}
		users = append(users, creds)
	}
	return users, nil
}

// idleProgram stands for a program that holds one lock.
type idleProgram struct {
	keeper  *tie.Manager
	use     *tie.Use
	conn    net.Conn
	replies *transport.ReplyReader
}

func (p *idleProgram) start(ctx context.Context, addr string, user *keys.Credentials, number int, fail func(error)) (err error) {
	connect := func(ctx context.Context, dial func(context.Context, string, string) (net.Conn, error)) (net.Conn, error) {
		raw, err := dial(ctx, "tcp", addr)
		if err != nil {
			return nil, err
		}
		return user.Connect(ctx, raw, keys.Agent)
	}
	process := fmt.Sprintf("user u%d\npid %[1]d\nhostname desk%d\nstart 1\nboot b%[2]d/1\n", number+1, number%holderHosts)
	p.keeper = &tie.Manager{Config: tie.Config{
		Names:     func() []string { return []string{addr} },
		Resolve:   func(_ context.Context, name string) []string { return []string{name} },
		Dial:      func(ctx context.Context, _, _ string, m tie.Mark) (net.Conn, error) { return connect(ctx, m.Dial) },
		Process:   process,
		Unsettled: func() bool { return false },
	}}
	p.use = p.keeper.Begin(ctx)
	if p.use == nil {
		return errors.New("the server claims to watch a program on another host")
	}
	p.conn, err = connect(ctx, new(net.Dialer).DialContext)
	if err != nil {
		return err
	}
	p.replies = transport.NewReplyReader(p.conn)
	lock := fmt.Sprintf("proto 2\n%slocks l%d\ntimeout 0\nautounlock 1\nnotice %v\nrequest %x\nLOCK\n", process, number, holderNotice.Seconds(), p.use.ID)
	r, err := p.ask([]byte(lock), transport.ReplyStatus)
	if err == nil && !r.Status.Locked {
		return fmt.Errorf("program %d has not got its lock: %v", number, r.Status.Fault)
	}
	p.use.Warn = func(cause string) { fail(fmt.Errorf("program %d has no tie, because %s", number, cause)) }
	p.use.Hold()
	return err
}

func (p *idleProgram) ask(request []byte, answer transport.ReplyKind) (transport.Reply, error) {
	_, err := p.conn.Write(request)
	for err == nil {
		var r transport.Reply
		r, err = p.replies.Next()
		if err == nil && r.Kind == answer {
			return r, nil
		}
	}
	return transport.Reply{}, err
}

// ping returns at the first error, or when ctx ends.
func (p *idleProgram) ping(ctx context.Context, pause time.Duration, count *atomic.Int64) error {
	request := transport.AppendPing(nil, holdtime.Terms{}.Rest(holderNotice))
	for {
		err := ctxtime.Sleep(ctx, pause)
		if err != nil {
			return err
		}
		r, err := p.ask(request, transport.ReplyPong)
		if err != nil {
			return fmt.Errorf("ping: %w", err)
		}
		count.Add(1)
		pause = max(holdtime.PingInterval, holdtime.OnRestGrid(time.Duration(time.Now().UnixNano()), r.Within))
	}
}

func (p *idleProgram) close() {
	if p.conn != nil {
		p.conn.Close()
	}
	p.use.End()
	p.keeper.Close()
}

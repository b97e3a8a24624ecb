package systest

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/conn/keys/keystest"
	"github.com/lockerd/lockerd/internal/conn/tie"
	"github.com/lockerd/lockerd/systest/farm"
)

// BenchmarkIdlePrograms measures what a server pays for 10,000 programs on 100 hosts without a node, with TLS.
// First each has only its tie. Then each also holds a lock, and pings as a holder that cannot rest.
func BenchmarkIdlePrograms(b *testing.B) {
	const span, pingInterval = 30 * time.Second, 3 * time.Second
	check := func(err error) {
		if err != nil {
			b.Fatal(err)
		}
	}
	var files syscall.Rlimit
	check(syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files))
	programs := 10_000
	holders := min(programs, int(min(files.Cur, 1<<20))*9/10-programs) // each needs a second connection
	if holders <= 0 {
		b.Skip("raise the limit on open files")
	}
	key := keys.New()
	creds := keystest.Load(b, keys.Client, key)
	f, err := farm.New(b.Context(), farm.Options{Binary: lockerd, Key: keystest.File(b, keys.Server, key)})
	check(err)
	defer f.Close()
	node := f.Nodes[0]
	connect := func(ctx context.Context, dial func(context.Context, string, string) (net.Conn, error)) (net.Conn, error) {
		raw, err := dial(ctx, "tcp", node.Client())
		if err != nil {
			return nil, err
		}
		return creds.Connect(ctx, raw, keys.Agent)
	}
	pids := []int{node.PID()}
	// measure returns the share of a core in percent, and the resident memory in KB.
	measure := func(meanwhile func()) (percent, kb float64) {
		before, began := timeOnProcessor(pids), time.Now()
		for time.Since(began) < span {
			meanwhile()
		}
		memory, _, err := node.Memory()
		check(err)
		return 100 * float64(timeOnProcessor(pids)-before) / float64(time.Since(began)), float64(memory) / 1000
	}
	sleep := func() { time.Sleep(span) }
	basePercent, baseKB := measure(sleep)

	process := func(i int) string {
		return fmt.Sprintf("pid %d\nhostname desk%d\nstart 1\nboot b%[2]d/1\n", i+1, i%100)
	}
	ids := make([][16]byte, programs)
	for i := range programs {
		keeper := &tie.Manager{Config: tie.Config{
			Names:     func() []string { return []string{node.Client()} },
			Resolve:   func(_ context.Context, name string) []string { return []string{name} },
			Dial:      func(ctx context.Context, _, _ string, m tie.Mark) (net.Conn, error) { return connect(ctx, m.Dial) },
			Process:   process(i),
			Unsettled: func() bool { return false },
		}}
		defer keeper.Close()
		use := keeper.Begin(b.Context())
		defer use.End()
		ids[i] = use.ID
	}
	percent, tiedKB := measure(sleep)
	b.ReportMetric(percent-basePercent, "%core-tied")
	b.ReportMetric((tiedKB-baseKB)/float64(programs), "KB/tie")

	conns := make([]*bufio.ReadWriter, holders)
	ask := func(c *bufio.ReadWriter, request, answer string) {
		c.WriteString(request)
		check(c.Flush())
		for line := ""; line != answer; {
			line, err = c.ReadString('\n')
			check(err)
		}
	}
	for i := range conns {
		conn, err := connect(b.Context(), new(net.Dialer).DialContext)
		check(err)
		defer conn.Close()
		conns[i] = bufio.NewReadWriter(bufio.NewReaderSize(conn, 256), bufio.NewWriterSize(conn, 256))
		ask(conns[i], fmt.Sprintf("proto 2\nuser u\nlocks l%d\ntimeout 0\nautounlock 1\n%srequest %x\nLOCK\n", i, process(i), ids[i]), "locked 1\n")
	}
	percent, holdingKB := measure(func() {
		began := time.Now()
		for i, c := range conns {
			time.Sleep(time.Until(began.Add(pingInterval * time.Duration(i) / time.Duration(holders))))
			ask(c, "PING\n", "pong\n")
		}
	})
	b.ReportMetric(float64(holders), "holders")
	b.ReportMetric(percent-basePercent, "%core-holding")
	b.ReportMetric((holdingKB-tiedKB)/float64(holders), "KB/hold")
}

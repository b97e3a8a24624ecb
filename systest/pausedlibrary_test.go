package systest

import (
	"context"
	"errors"
	"path/filepath"
	"testing"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/systest/farm"
)

func TestLibrariesSayWhoHasPausedALock(t *testing.T) {
	t.Parallel()
	d, f := newDesk(t), start(t, farm.Options{})
	awaitLatestFormat(t, f)
	d.use(f.Nodes[0])
	d.expect(0, "", "lockctl pause p/a --reason 'new disks'")
	const want = `; \S+.* has stopped the grants for the lock "p/a" \(new disks\): see lockctl pauses`

	o := client.Options{Hosts: []string{f.Nodes[0].Client()}, Locks: []string{"p/a"}}
	try, limited := o, o
	try.Try, limited.WaitLimit = true, 2*time.Second
	for _, c := range []struct {
		o     client.Options
		limit time.Duration
		want  error
	}{{try, time.Minute, client.ErrPaused}, {limited, time.Minute, client.ErrTimeout}, {o, 2 * time.Second, context.DeadlineExceeded}} {
		ctx, cancel := context.WithTimeout(t.Context(), c.limit)
		_, err := client.Acquire(ctx, c.o)
		cancel()
		if !errors.Is(err, c.want) {
			t.Fatalf("got %v, want %v", err, c.want)
		}
		must(t, matches(err.Error(), want))
	}

	needInterpreters(t, "python3")
	d.env = append(d.env, "PYTHONPATH="+must1(filepath.Abs("../client/python"))(t))
	for _, timeout := range []string{"0", "2"} {
		d.expect(1, "Busy: p/a .*"+want, `python3 -B -c 'import lockerd; lockerd.Lock("p/a", timeout=`+timeout+`).acquire()' 2>&1`)
	}
}

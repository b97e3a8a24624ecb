package command

import (
	"errors"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/call"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/exitcode"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/options"
	"github.com/lockerd/lockerd/internal/holding/batch"
	"github.com/lockerd/lockerd/internal/holding/holder"
)

func TestWhichEndsOfACheckpointedCallAreReported(t *testing.T) {
	term := exitcode.Signalled(syscall.SIGTERM)
	for name, c := range map[string]struct {
		attempts   []holder.Verdict
		err        error
		code, want int
	}{
		"its directory is not mounted": {nil, errors.New("no such directory"), exitcode.Usage, exitcode.Usage},
		"wrong command line":           {nil, exitcode.Misuse{Err: errors.New("no such option")}, exitcode.Usage, 0},
		"signal in the first wait":     {nil, term, 0, 143},
		"reboot after a drain":         {[]holder.Verdict{{Reason: holder.GaveWay}}, term, 0, 0},
		"signal after a bad restore":   {[]holder.Verdict{{Reason: holder.GaveWay}, {Reason: holder.CannotRestore}}, term, 0, 143},
	} {
		s := commandCall{Call: call.New(&options.Options{Quiet: true, Batch: &batch.Job{Dir: "ckpt"}}, time.Now())}
		for _, v := range c.attempts {
			s.announceAttempt(v)
		}
		status, reason := s.DescribeFailure(c.code, c.err)
		if status != c.want {
			t.Errorf("%s: reported %d (%q), want %d", name, status, reason, c.want)
		}
	}
}

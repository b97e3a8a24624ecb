package main

import (
	"errors"
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/internal/holding/batch"
	"github.com/lockerd/lockerd/internal/holding/holder"
)

func TestWhichEndsOfACheckpointedCallAreReported(t *testing.T) {
	term := signalled(syscall.SIGTERM)
	for name, c := range map[string]struct {
		attempts   []holder.Verdict
		err        error
		code, want int
	}{
		"its directory is not mounted": {nil, errors.New("no such directory"), exitUsage, exitUsage},
		"wrong command line":           {nil, misuse{errors.New("no such option")}, exitUsage, 0},
		"signal in the first wait":     {nil, term, 0, 143},
		"reboot after a drain":         {[]holder.Verdict{{Reason: holder.GaveWay}}, term, 0, 0},
		"signal after a bad restore":   {[]holder.Verdict{{Reason: holder.GaveWay}, {Reason: holder.CannotRestore}}, term, 0, 143},
	} {
		s := &runState{call: new(callState), batch: &batchCommand{Job: batch.Job{Dir: "ckpt"}}}
		s.opt.Quiet = true
		for _, v := range c.attempts {
			s.announceAttempt(v)
		}
		status, reason := s.describeFailure(c.code, c.err)
		if status != c.want {
			t.Errorf("%s: reported %d (%q), want %d", name, status, reason, c.want)
		}
	}
}

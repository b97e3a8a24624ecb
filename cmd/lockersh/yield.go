package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/pflag"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/batch"
	"github.com/lockerd/lockerd/transport"
)

const (
	minRunDefault = time.Minute
	// saveTime is how long a job that gives way may take to be saved, after --checkpoint-wait.
	saveTime = 10 * time.Minute
)

// readYield reads --preemptible and --min-run.
func (s *settings) readYield(r *raw, fs *pflag.FlagSet) error {
	switch {
	case r.preemptible:
		s.locker.PreemptAfter = max(time.Duration(r.minRun), time.Millisecond) // 0 would mean never
	case fs.Changed("min-run"):
		return errors.New("--min-run needs --preemptible")
	}
	s.locker.Movable = r.checkpoint != ""
	return nil
}

// givingWayTo says for whom a job gives way.
func givingWayTo(why client.Loss) string {
	if why.Cause == client.CauseDrained {
		return transport.Printable(why.By) + " has drained this host"
	}
	return transport.Printable(why.By) + " has a higher priority"
}

// saveToGiveWay makes the job end with a checkpoint when it has to give way. Other jobs end as after a loss.
func (r *lockedJob) saveToGiveWay(s *settings) {
	if !s.batch.restores() {
		return
	}
	asked := make(chan client.Loss, 1)
	s.locker.Hooks.GiveWay = func(why client.Loss) { offer(asked, why) }
	r.giveWay = asked
	r.save = func(why client.Loss) time.Duration {
		s.notice("giving way on the lock %s, because %s; saving the command", s.shownNames(), givingWayTo(why))
		offer(s.batch.giveWay, struct{}{})
		return s.batch.Wait + saveTime
	}
}

// waitsAgain reports whether a job that has ended with this status goes on from its checkpoint.
func (r *lockedJob) waitsAgain(s *settings, code int) bool {
	switch {
	case !r.saving || r.lossKnown || r.cancelled || len(r.cancels) > 0 || s.batch.terminated.Load():
		return false
	case code == 128+int(batch.SaveAndEnd), code == exitLost:
		return true
	}
	// The command may have finished its work just now. Or it could not be saved, and has got SIGTERM.
	var now batch.Job
	text, _, err := s.batch.check(s.job.Path)
	if err == nil {
		err = json.Unmarshal([]byte(text), &now)
	}
	if err != nil {
		fmt.Fprintln(stderr, "lockersh: cannot tell whether the command has finished:", err)
	}
	return now.Ended < r.fence
}

package simulation

import (
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/holding/locker"
)

func init() {
	nearCases = append(nearCases,
		near("whose failover time has passed", "failover", all(failsOver, hindered(7.5, 0), reclaimed(3, 0)), reclaimed(1, 0), reclaimed(9, 1), hindered(1.5, 0)),
		near("such a waiter gets the job's", "checkpoint-every", rivalHolds("checkpoint-every", "a"),
			func(s *scene) { s.rival.plan.dice++ }, func(s *scene) { s.options = append(s.options, "preemptible") }),
		near("stops the grants of one name", "", lockIsPaused(9, 0), lockIsPaused(9, 1)),
		near("has dropped the request", "", all(refused(locker.ErrCancelled), dropped), refused(locker.ErrRefused), func(s *scene) { clear(s.host.dropped) }),
		near("A waiter of `--for` may queue again", "for", all(dropped, hindered(21, 19)), hindered(10, 0), func(s *scene) { s.options = nil }),
		near("forget runs of `--once`", "once", all(rivalHolds("once", "a"), func(s *scene) { s.host.unscheduled = map[*fateJob]bool{s.rival: true} }),
			rivalHolds("once", "a")),
		near("A pool with `--max-hold` refuses", "hold", all(refused(locker.ErrRefused), maxHold(10*time.Second, 70, 0)),
			maxHold(20*time.Second, 70, 0), maxHold(10*time.Second, 90, 70), maxHold(10*time.Second, 30, 0), hasParent),
		near("fail instead of waiting in a", "", all(refused(locker.ErrDeadlock), waitsForOuterJob),
			func(s *scene) { s.outer.lock = "b" }, func(s *scene) { s.outer.hold().ended = ago(70) }, func(s *scene) { s.request.FailOnDeadlock = false }),
		near("fail instead of waiting in a", "priority", all(refused(locker.ErrDeadlock), overtakesInnerCall),
			func(s *scene) { s.request.Priority = 0 }, func(s *scene) { s.rival.began = ago(70) }, func(s *scene) { s.rival.outer.lock = "c" }),
		near("The steps are cancelled", "", all(isStep, outerEnds(schema.CauseBroken)),
			outerEnds(schema.CauseOwner), func(s *scene) { s.outer.hold().Locks = s.locks() }, func(s *scene) { s.outer = nil }),
		near("The steps are cancelled", "", all(isStep, outerEnds(schema.CauseOwner), func(s *scene) { s.outer.cutShort = true }),
			func(s *scene) { s.outer.hold().over, s.outer.work.tree = false, s.work.tree }, // its command lives
			func(s *scene) { s.outer.hold().succeeded = true }),
		near("The step has not failed", "", all(isStep, cutShort, func(s *scene) { s.began, s.vanished = time.Time{}, ago(5) }),
			outerEnds(schema.CauseOwner), func(s *scene) { s.cutShort = false }, func(s *scene) { s.began = ago(9) }, func(s *scene) { s.outer = nil }),
	)
}

func isStep(s *scene) {
	rivalHolds("", "b")(s)
	s.outer = s.rival
}

func outerEnds(cause schema.Cause) change {
	return func(s *scene) {
		h := s.outer.hold()
		h.causes, h.ended, h.over = map[schema.Cause]time.Time{cause: ago(10)}, ago(10), true
	}
}

func reclaimed(first, latest float64) change {
	return func(s *scene) {
		s.host.reclaims = map[*holdFate]reclaimTimes{s.h: {first: ago(first), latest: ago(latest)}}
	}
}

func lockIsPaused(from, to float64) change {
	return func(s *scene) { s.host.pool(s.lock).paused = during(from, to) }
}

func maxHold(limit time.Duration, from, to float64) change {
	return func(s *scene) {
		l := during(from, to)
		s.host.pool(s.lock).maxHold = map[time.Duration]*timeline{limit: &l}
	}
}

func dropped(s *scene) { s.host.dropped = map[*fateTask]time.Time{s.task: ago(20)} }

func waitsForOuterJob(s *scene) {
	rivalHolds("", "a")(s)
	s.outer, s.request.FailOnDeadlock = s.rival, true
}

// overtakesInnerCall makes the rival wait for its own outer job. The job runs inside the holder of another lock.
func overtakesInnerCall(s *scene) {
	waitsForOuterJob(s)
	hasRival("")(s)
	s.rival.outer, s.outer = s.outer, s.addJob(s.host.fates, "", 90)
	s.outer.lock = "b"
}

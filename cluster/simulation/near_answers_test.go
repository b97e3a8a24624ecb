package simulation

import (
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/holding/locker"
)

// nearAnswers are the nearCases of the excuses for the checks.
var nearAnswers = []nearCase{
	// Stuck locks.
	near("The cluster cannot tell whether its holder lives", "",
		all(onDesk, vanished, shownAs(schema.StandingUnproven), func(s *scene) { s.charge.hasNotice = true }),
		onAgent, func(s *scene) { s.failover = true }, func(s *scene) { s.host.silent = during(11, 0); s.host.silent.isSo = true },
		func(s *scene) { s.charge.hasNotice = false }, shownAs(schema.StandingWatched)),
	near("No check notices a job that hangs", "", all(survives, shownAs(schema.StandingWatched)),
		bothDie, func(s *scene) { s.h.Ending = new(schema.Ending) }, shownAs(schema.StandingUnproven)),
	near("It was renewed within", "failover", all(onDesk, vanished, shownAs(schema.StandingRenewed), func(s *scene) { s.h.renewed = ago(9) }),
		func(s *scene) { s.h.renewed = ago(11) }, onAgent, shownAs(schema.StandingWatched)),
	near("It is kept for guests", "reserve",
		all(shownAs(schema.StandingReserved), func(s *scene) { s.h.Detail = &schema.Detail{Ticket: schema.Ticket{Seal: schema.Seal{1}}} }),
		func(s *scene) { s.h.Ending = new(schema.Ending) }, func(s *scene) { s.options = nil }, shownAs(schema.StandingWatched)),

	// Work that is undone.
	near("The run has failed, but opens no failure", "replace", ends(schema.CauseReplaced, 0), ends(schema.CauseBroken, 0)),
	near("A run has succeeded if it ends with status 0", "", all(signalled, func(s *scene) { s.work.obeyed = true }),
		ends(schema.CauseBroken, 0), func(s *scene) { s.work.obeyed = false }, ends(schema.CauseDrained, 0)),
	near("A run has succeeded if it ends with status 0", "", all(signalled, ends(schema.CauseUnreserved, 5), func(s *scene) {
		s.work.obeyed, s.work.allEnded = true, s.h.lost
	}), ends(schema.CauseBroken, 5), func(s *scene) { s.work.allEnded = s.h.lost.Add(time.Second) }, func(s *scene) { s.toldOfLoss = true }),
	near("A run has succeeded if it ends with status 0", "", all(signalled, ends(schema.CauseProcessGone, 5), func(s *scene) {
		s.work.obeyed, s.work.allEnded = true, ago(20)
	}), ends(schema.CauseFailover, 5), func(s *scene) { s.work.allEnded = ago(1) }, func(s *scene) { s.work.obeyed = false }),
	near("If no server answers", "", all(neverBegan, vanished, refused(locker.ErrTimeout), hindered(5, 0)), hindered(30, 29),
		all(refused(nil), cutShort, func(s *scene) { s.leftQueue = ago(60) }), func(s *scene) { s.began = ago(60) }),
	near("If no server answers", "", all(neverBegan, vanished, cutShort, hindered(61, 0), ends(schema.CauseUndelivered, 40), func(s *scene) {
		s.granted, s.h.ended, s.task.unreachable = true, ago(40), during(61, 40)
	}), hindered(61, 40), func(s *scene) { s.task.unreachable = during(50, 40) }, func(s *scene) { s.leftQueue = ago(60) },
		func(s *scene) { s.h.cause = schema.CauseProcessGone }),
	near("If no server answers", "checkpoint", all(vanished, hindered(5, 0), ends(schema.CauseOwner, 3), func(s *scene) { s.noRun, s.h.ended = true, ago(3) }),
		hindered(30, 29), func(s *scene) { s.noRun = false }, func(s *scene) { s.h.cause = schema.CauseProcessGone }),
	near("its unknown result passes", "exec", ends(schema.CauseProcessGone, 0), ends(schema.CauseBroken, 0), func(s *scene) { s.library = false },
		func(s *scene) { s.plan.name = "nightly" }),
	near("A death counts as an unknown result", "stdio", all(vanished, ends(schema.CauseProcessGone, 0), hindered(5, 0), func(s *scene) {
		s.wrapper.died, s.host.away = ago(1), during(5, 0)
	}), func(s *scene) { s.shepherd.exitsWell = true }, ends(schema.CauseOwner, 0), func(s *scene) { s.host.away = timeline{} }, func(s *scene) { s.wrapper.died = time.Time{} }),
	near("A death counts as an unknown result", "stdio", all(vanished, ends(schema.CauseProcessGone, 0), func(s *scene) {
		s.wrapper.died, s.host.hindered = ago(1), during(15, 0)
	}), func(s *scene) { s.wrapper.hasPidfd = true }, func(s *scene) { s.host.hindered = during(30, 20) }),
	near("A death counts as an unknown result", "exec", all(onDesk, vanished, ends(schema.CauseProcessGone, 0)), onAgent, ends(schema.CauseOwner, 0),
		func(s *scene) { s.shepherd.exitsWell = true }, ends(schema.CauseUnreserved, 0), all(ends(schema.CauseLimit, 0), reportedDead)),
	near("A signal ends the wait of a job", "checkpoint", all(cutShort, func(s *scene) { s.noRun = true }), func(s *scene) { s.noRun = false }),
	near("So does the spare's return", "job,standby", all(neverBegan, hasRival("job,standby"), rivalIsItsReturn),
		func(s *scene) { s.began = ago(50) }, func(s *scene) { s.request.Standby = false }, func(s *scene) { s.rival.request.Standby = false },
		func(s *scene) { s.rival.host = newSceneHost(s.host.fates, agentHost) }, func(s *scene) { s.vanished = ago(5) }),
	near("A library reports no such error", "program", all(neverBegan, refused(locker.ErrRefused)), refused(nil),
		func(s *scene) { s.options = nil }),
	near("a release without a status, or an exit", "program", all(ends(schema.CauseUnreserved, 5), releases), ends(schema.CauseBroken, 5), cutShort,
		func(s *scene) { s.h.released = false }, func(s *scene) { s.options = []string{"exec"} }, func(s *scene) { s.plan.name = "nightly" }),
	near("A call is skipped, replaced", "once", all(neverBegan, rivalHolds("once", "a")), func(s *scene) { s.rival.request.Once = 0 },
		func(s *scene) { s.began = ago(60) }),

	// Work that is done, or unwanted.
	near("A run has failed if it ends with another status", "",
		all(ends(schema.CauseProcessGone, 0), hindered(5, 0), func(s *scene) { s.courier = &fateProcess{dead: true} }),
		func(s *scene) { s.courier.exitsWell = true }, func(s *scene) { s.courier = nil }, func(s *scene) { s.h.succeeded = true }),
	near("A run has failed if it ends with another status", "", all(reportedDead, cloned, func(s *scene) { s.overlapped = true }),
		func(s *scene) { s.overlapped = false }, func(s *scene) { s.host.clone = nil }),
	near("A run has failed if it ends with another status", "", all(reportedDead, cloned, func(s *scene) { s.h.ended, s.host.away = ago(9), during(11, 0) }),
		func(s *scene) { s.host.away = during(11, 10) }, func(s *scene) { s.h.ended = ago(10.5) }, func(s *scene) { s.h.succeeded = true }),
	near("unknown. The check fails until a success", "exec,job", func(*scene) {}, func(s *scene) { s.library = false }),
	near("The failure is open until the waiter asks again", "", all(neverBegan, vanished, func(s *scene) { s.task.unreachable = during(9, 5) }),
		func(s *scene) { s.task.unreachable = during(90, 80) }, func(s *scene) { s.began = ago(60) }),
}

func TestExpectMayMissOnlyALimitThatTheTableHasNotReached(t *testing.T) {
	nodetest.Bubble(t, func(t *testing.T) {
		h := newScene(t, "hold").h
		h.addCause(schema.CauseLimit, ago(9))
		for lost, want := range map[time.Time]bool{{}: false, ago(1): false, ago(3): true} {
			h.lost = lost
			if got := h.wasEndingInTable(ago(2)); got != want {
				t.Errorf("with the table's notice at %v, got %v", lost, got)
			}
		}
	})
}

func neverBegan(s *scene) { s.began = time.Time{} }
func vanished(s *scene)   { s.gone, s.vanished = true, time.Now() }

func rivalIsItsReturn(s *scene) {
	s.vanished, s.rival.vanished = ago(40), ago(10)
	s.rival.host, s.charge.later = s.host, []*fateJob{s.rival}
}

func shownAs(is schema.Standing) change {
	return func(s *scene) { s.charge.shown.Standing = is.String() }
}

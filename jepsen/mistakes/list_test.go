package mistakes

const (
	evidence = "./cluster/internal/evidence"
	votes    = "./cluster/internal/votes"
)

// mistakes is the list. TestTry prints the check for a new entry.
var mistakes = []mistake{
	// The leader's evidence.
	{
		"clone-is-reboot", "a clone counts as a reboot",
		"cluster/internal/evidence/reboot.go", ` || r.Cloned || c.running[r.BootID()]`, ` || c.running[r.BootID()]`,
		simulation("lock agent clone cut time", 14, "UNPROTECTED"),
	},
	{
		"copied-data-is-reboot", "a clone with other network cards counts as a reboot, because of its data directory",
		"cluster/internal/evidence/reboot.go", "is.Cards == was.Cards && (data || address)", "data || is.Cards == was.Cards && address",
		simulation("lock agent clone cut time", 1, "UNPROTECTED"),
	},
	{
		"copied-data-outweighs-record", "a data directory ends a boot that is known to have a clone",
		"cluster/internal/evidence/reboot.go", "case c.known[id] == nil:", "case c.known[id] == nil, len(c.after(id)) > 0:",
		simulation("lock agent clone cut time", 1, "UNPROTECTED"),
	},
	{
		"silence-is-reboot", "a boot that stays away counts as ended without a successor",
		"cluster/internal/evidence/reboot.go", "own || len(next) > 0 && stayedAway", "own || stayedAway",
		simulation("lock agent cut", 1, "UNPROTECTED"),
	},
	{
		"only-node-answers", "after the power switch, only an answer of the node counts",
		"cluster/internal/evidence/poweroff.go", "b.heard().After(since.Add(RoundEvery))", "b.node.After(since.Add(RoundEvery))",
		ownTest(evidence, "TestAnyAnswerAfterThePowerSwitchKeepsTheLocks"),
	},
	{
		"close-is-end", "a living program that has closed its ties counts as ended",
		"internal/conn/tie/verdict.go", "hasSpoken, mayYetSpeak := h.Quiet < s.ClosedAgo,", "hasSpoken, mayYetSpeak := false,",
		simulation("program desk close-ties stop-job time", 2, "KILLED|UNPROTECTED"),
	},
	{
		"deserted-is-ended", "a program counts as ended although its child lacks the tie that has closed",
		"cluster/internal/evidence/ties.go", "if v != tie.Ended {", "if v < tie.Deserted {",
		simulation("program desk fork election kill-named time", 53, "UNPROTECTED"),
	},
	{
		"vouch-never-lost", "the leader goes on vouching for a hold whose node has gone",
		"cluster/internal/evidence/vouch.go", "schema.Vouch{Fences: part, Lost: true}", "schema.Vouch{Fences: part}",
		simulation("failover agent stop-job cut time", 3, "STUCK"),
	},

	// The table.
	{
		"short-failover", "a hold with a long failover time becomes late too early",
		"fsm/schema/failover.go", "h.Failover-min(h.Failover/2, h.LateTime())", "h.Failover-max(h.Failover/2, h.LateTime())",
		simulation("failover desk cut 1m", 1, "INCONSISTENT"),
	},
	{
		"break-without-pause", "a break waits for the notice, but not for the pause",
		"fsm/schema/notice.go", "min(max(paused, h.Notice), h.Notice+h.Failover)", "min(max(paused, h.Notice), h.Notice)",
		simulation("failover desk break cut time 1m", 1, "UNPROTECTED"),
	},
	{
		"request-shortens", "a request shortens the time of a late hold",
		"fsm/failover.go", "h.SetDue(max(due, c.hold.Due()))", "h.SetDue(due)",
		search("could fail over too early"),
	},
	{
		"equal-displaces", "a waiter displaces a holder of its own priority",
		"fsm/displace.go", "h.Detail.Priority < a.Priority", "h.Detail.Priority <= a.Priority",
		simulation("slots preemptible priority finish", 27, "KILLED"),
	},
	{
		"restart-without-pin", "a restarted job can fail over before its lockersh has the hold",
		"fsm/suspend.go", "updated.SetPin(schema.Pin{Turn: 1, Pinned: true}, pinnedByRestart)", "",
		simulation("failover agent move", 1, "UNPROTECTED"),
	},
	{
		"moved-stays-orphaned", "a moved hold stays orphaned",
		"fsm/notice.go", "forgetDeath(&h)", "",
		simulation("lock desk trap kill-shepherd", 19, "UNPROTECTED"),
	},
	{
		"hang-up-stays", "a renewal does not cancel a hang-up",
		"fsm/renew.go", "forgetHangUp(&updated)", "",
		simulation("program desk hang-up", 14, "UNPROTECTED"),
	},

	// The holder.
	{
		"silent-relay-is-empty", "a silent relay counts as having no containers",
		"internal/holding/holder/dockerstatus.go", "report.Running = []string{all}", "",
		simulation("docker stop-relay kill-command", 4, "UNPROTECTED"),
	},
	{
		"one-try-to-move", "a failed move to the decoy is not repeated",
		"internal/holding/holder/rest.go", "r.needsDecoy || r.moving", "r.needsDecoy",
		simulation("connect-tries agent sudo no-sockets kill-shepherd time", 10, "STUCK"),
	},
	{
		"pin-waits", "a new pin waits for the next renewal",
		"internal/holding/locker/watch.go", "!h.pinned.Load() && h.pin().Pinned", "false",
		simulation("long-failover call-sudo", 1, "UNPROTECTED"),
	},
	{
		"term-from-answer", "a waiter counts its first term from the answer, and not from a request",
		"internal/holding/locker/lock.go", "a.finish(ctx, c, r.Status, asked)", "a.finish(ctx, c, r.Status, max(asked, a.opts.now()))",
		simulation("failover replace single stop-job starting entry", 5, "UNPROTECTED"),
	},
	{
		"short-wait-from-grant", "after a short wait, a job counts its failover time from its grant",
		"internal/holding/locker/lock.go", "a.queued && times.Term() == 0", "a.queued",
		simulation("failover replace single stop-job starting entry", 30, "UNPROTECTED"),
	},
	{
		"late-lease", "a program hears of the loss of its lease after its end",
		"internal/rules/holdtime/holdtime.go", "renewed + t.Lease - t.Lease/4", "renewed + t.Lease + t.Lease/4",
		simulation("program lease cut", 1, "UNPROTECTED"),
	},
	{
		"no-margin", "a job pauses only at the end of its failover time",
		"internal/holding/holder/deadline.go", "d.times.Deadline(termEnd - d.times.Term())", "termEnd",
		simulation("failover cut", 1, "UNPROTECTED"),
	},
	{
		"start-before-pin", "a job writes to its files before the cluster knows of the pin",
		"internal/holding/keep/writes.go", "err := l.ConfirmPin(asking)", "err := asking.Err()",
		simulation("failover files cut", 1, "LATE WRITE"),
	},
	{
		"start-after-pin-timeout", "a job starts after its pin has timed out",
		"internal/holding/keep/writes.go", "case err == nil:", "case err == nil, errors.Is(err, context.DeadlineExceeded):",
		simulation("failover files cut starting", 4, "LATE WRITE"),
	},
	{
		"renewal-forgets-writes", "a renewal forgets the writes",
		"internal/holding/keep/job.go", "if terms.WritesPin() {", "if false {",
		simulation("failover files cut", 1, "LATE WRITE"),
	},
	{
		"overtaken-renewal-unpins", "an overtaken renewal removes a pin",
		"fsm/renew.go", "c.Pin.Turn > updated.Pin.Turn", "c.Pin.Turn > 0",
		simulation("failover writes agent delay before-RENEW", 4, "LATE WRITE"),
	},
	{
		"cancel-ends-flush", "a cancelled job gives up its flush",
		"internal/holding/holder/flushing.go", "s.leaving.at = cmp.Or(s.leaving.at, s.now+cancelledFlushTime)", "Flushed{}.apply(s)",
		simulation("files hang-filer cancel time", 7, "LATE WRITE|writes are pending"),
	},
	{
		"writes-not-shared", "the shepherd is not told of the writes",
		"internal/holding/keep/driver.go", "d.job.setTerms(a.Terms)", "d.job.terms.set(a.Terms)",
		simulation("failover writes agent trap kill-lockersh time", 1, "LATE WRITE"),
	},
	{
		"pin-stays", "a job relies on a pin that it has taken back",
		"internal/holding/holder/deadline.go", "return !pinned", "return false",
		simulation("failover debugger", 1, "UNPROTECTED"),
	},
	{
		"one-try-for-anchor", "lockersh asks a restarting node only once for a new anchor",
		"internal/holding/holder/anchor.go", "s.anchor.takeAt = s.now + anchorInterval", "",
		simulation("lock agent restart-node", 1, "UNPROTECTED"),
	},
	{
		"no-late-anchor", "a job that has started while its node was away never takes an anchor",
		"internal/holding/holder/anchor.go", "case e.ForNow:", "case false:",
		simulation("lock agent restart-node", 1, "UNPROTECTED"),
	},
	{
		"anchor-unannounced", "a node frees the lock at once, although it has never had the job's anchor",
		"internal/holding/keep/call.go", "o.Anchors = true", "",
		simulation("lock agent trap no-sockets kill-shepherd restart-node starting", 15, "UNPROTECTED"),
	},
	{
		"start-after-loss", "a command starts although its lock was broken during the steps before",
		"internal/holding/keep/call.go", "failure = LossBeforeStart(l)", "",
		simulation("files hang-filer break entry", 4, "UNPROTECTED"),
	},
	{
		"short-release", "the shepherd gives up a release that nothing can replace",
		"internal/holding/holder/releasing.go", "patience = LongReleaseTime", "patience = ReleaseTime",
		simulation("lock desk cut before-UNLOCK", 20, "STUCK"),
	},
	{
		"trouble-is-end", "a container counts as ended if its engine hangs",
		"internal/holding/holder/draining.go", "if len(e.Running) == 0 {", `if len(e.Running) == 0 || e.Trouble != "" {`,
		simulation("docker hang-engine kill-command", 1, "UNPROTECTED"),
	},
	{
		"loss-spares-containers", "a loss does not end a container that has outlasted its command",
		"internal/holding/holder/draining.go", "s.endContainers(s.terms.LostSignal)", "s.poll()",
		simulation("docker end-command break time", 2, "UNPROTECTED"),
	},
	{
		"containers-given-up", "lockersh stops waiting for a container although its lock is not lost",
		"internal/holding/holder/draining.go", "case survive && !s.awaitsSurvivors():", "case waited > s.terms.Grace+KillTime/2:",
		simulation("docker end-command time", 1, "UNPROTECTED"),
	},
	{
		"loss-spares-job", "a loss does not end the job",
		"internal/holding/holder/working.go", "true)\n\ts.do(EndJob{})", "true)",
		simulation("hold snapshot", 1, "UNPROTECTED"), // a time limit moves the lock of a living job, and a plain break does not
	},
	{
		"takeover-without-anchor", "the shepherd takes no anchor after the end of lockersh",
		"internal/holding/holder/holder.go", "s.do(TakeAnchor{})", "",
		simulation("lock agent trap kill-lockersh", 1, "UNPROTECTED"),
	},
	{
		"no-decoy", "the hold goes on naming a process that was killed",
		"internal/holding/holder/rest.go", "r.needsDecoy, r.interval = true, 0", "r.interval = 0",
		simulation("lock agent trap kill-shepherd", 1, "STUCK"),
	},
	{
		"release-not-left", "lockersh does not leave a failed release to the shepherd",
		"internal/holding/holder/releasing.go", "outcome == Unconfirmed && shepherdMustRetry", "outcome == AlreadyLost && shepherdMustRetry",
		simulation("lock desk cut before-UNLOCK", 20, "STUCK"),
	},
	{
		"pause-kills", "a late job with failover is killed, and not paused",
		"internal/holding/jobtree/pause.go", "wanted && s.late && !s.Pause", "wanted && s.late",
		simulation("failover servers-down", 2, "KILLED"),
	},
	{
		"spared-without-pin", "a late job is spared without a confirmed pin",
		"internal/holding/jobtree/pause.go", "s.view.PinConfirmed() && ", "",
		simulation("failover single debugger cut time", 16, "UNPROTECTED"),
	},
	{
		"lost-job-is-over", "a job that has lost its lock is over with its command",
		"internal/holding/jobtree/rules.go", "h.doomed() || h.WaitAll", "h.WaitAll",
		simulation("lock trap break", 1, "UNPROTECTED"),
	},
	{
		"grace-in-pause", "a paused job is continued to hear of its loss",
		"internal/holding/jobtree/end.go", "grace <= 0 || s.Held || s.late", "grace <= 0",
		ownTest("./internal/holding/jobtree", "TestScripts"),
	},
	{
		"lease-without-deadline", "the shepherd does not kill a job at the end of its lease",
		"internal/holding/jobtree/pause.go", "s.Expired = true\n\t\ts.lose()", "",
		simulation("lease stop-lockersh time", 1, "UNPROTECTED"),
	},
	{
		"sudo-killed-first", "sudo is killed before it can pass a signal on",
		"internal/holding/jobtree/relays.go", "p.Relays && !s.due(s.relays.killAt[p.PID])", "false",
		simulation("failover sudo cut break", 3, "UNPROTECTED"),
	},
	{
		"root-daemon-keeps-lock", "a daemon that no signal reaches keeps the lock after a loss",
		"internal/holding/jobtree/census.go", "claimed[pid] && process.Barred", "false",
		simulation("replace sudo-daemon finish", 1, "STUCK"),
	},
	{
		"guest-leaves-survivors", "a guest gives its survivors up at the limit of its parent",
		"internal/holding/holder/draining.go", " && !s.terms.Guest", "",
		simulation("reserve hold sudo snapshot", 2, "UNPROTECTED"),
	},

	// The checks.
	{
		"waiter-shares-no-alarm", "jobs --check says OK for a job that waits behind a stuck hold",
		"cluster/internal/history/present.go", "(isOwn || hasWaiter) && !hostSaysAll", "isOwn && !hostSaysAll",
		simulation("lock agent lose-host time", 1, "FALSE OK"),
	},
	{
		"death-as-exit", "a node takes the death of a named holder for a normal exit",
		"cluster/internal/liveness/exits.go", "outcome == pidfd.Unclean", "false",
		simulation("program job agent kill-named time", 1, "FALSE OK: watch, death"),
	},
	{
		"standby-waits-long", "the wait of a standby gives an alarm",
		"fsm/schema/view.go", "w.mayBeIntended() && ", "false && ",
		simulation("standby job agent snapshot time", 64, "FALSE ALARM"),
	},
	{
		"fair-wait-never-long", "a wait in the line of a fair pool gives no alarm",
		"fsm/longwait.go", "min(counted, max(m.steadyTime(now), w.Admitted)-w.Admitted)", "0",
		ownTest(simulationPackage, "TestRareFates/a-fair-pool-stands-still-and-gives-an-alarm"),
	},

	// The attempts of a job.
	{
		"start-before-deadline", "a command starts before it has a deadline",
		"internal/holding/keep/call.go", "granted(l.Grant().Since)", "",
		simulation("failover cut", 9, "UNPROTECTED"),
	},
	{
		"finished-goes-on", "a job that has finished while it gave way asks again",
		"internal/holding/holder/again.go", " && !f.Runner.Finished", "",
		simulation("checkpoint failover drain", 5, "RAN AGAIN"),
	},
	{
		"success-not-left", "the success of a job with --once-retry is lost in an outage",
		"internal/holding/holder/releasing.go", "s.role == wrapper && s.terms.MustRelease", "s.role == wrapper && s.terms.MustRelease && !s.anchored",
		simulation("once-retry agent servers-down restart-node before-UNLOCK", 1, "RAN AGAIN"),
	},
	{
		"repeat-is-new", "a repeated request counts as the newest",
		"internal/holding/keep/call.go", "o.Continue(s.last)", "",
		simulation("newest no-tasks starting", 20, "RAN AGAIN|NOT RUN"),
	},
	{
		"replaced-by-itself", "a job takes its own earlier request for a newer one",
		"internal/holding/locker/continue.go", "!own || ", "own || ",
		simulation("newest no-tasks starting", 4, "NOT RUN"),
	},
	{
		"unused-grant-counts", "a grant that was given back counts as the run of --once",
		"internal/holding/keep/hold.go", "err = l.Undo(ctx)", "err = l.Unlock(ctx)",
		simulation("once no-tasks starting", 1, "NOT RUN"),
	},
	{
		"no-gathering", "jobs return from a shortage of tasks in any order",
		"internal/holding/holder/again.go", "next.Gather = gatherTime", "",
		simulation("lock desk no-tasks before-UNLOCK", 7, "OVERTAKEN"),
	},

	// The replacement of servers.
	{
		"one-sign-of-silence", "one sign of silence is enough to replace a server",
		"cluster/internal/votes/votes.go", "!s.Answered && !s.Connected && !s.Heard", "(!s.Answered || !s.Connected) && !s.Heard",
		ownTest(votes, "TestOneSignOfLifeKeepsAServer"),
	},
	{
		"no-replacement", "a server loses its vote without a replacement",
		"cluster/internal/votes/votes.go", "s.Voter && timeIsUp && hasNewcomer", "s.Voter && timeIsUp && (hasNewcomer || true)",
		ownTest(votes, "TestOnlyReplacedServersAreRemoved"),
	},
	{
		"lagging-voter", "a server gets a vote before it has the log",
		"cluster/internal/votes/votes.go", "s.CaughtUp && ", "",
		ownTest(votes, "TestNoSequenceOfEventsCostsTheMajority"),
	},
}

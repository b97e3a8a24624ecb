// Package holder has the rules for the process that keeps a lock for a job: when the job must end, when
// the lock is released and with which result, and who keeps the lock if this process leaves first.
//
// [Holder.Step] is a pure function from the time and an [Event] to a list of actions. It reads no clock
// and makes no system call. Package keep reports the events, and carries the actions out.
// So the scripts in testdata can show every rule, and the simulation of the cluster runs the real rules.
//
// Two other pure packages complete the holder's side. Package holdtime says when a hold is renewed, and
// package jobtree says what happens to each process of a job.
//
// # Start states
//
// A Holder begins when the lock is granted and the work has started. Each mode of lockersh is a start state:
//
//	[ForCommand]   lockersh runs a command below a shepherd
//	[ForMovedJob]  lockersh runs a job that lockctl restart has brought to this host
//	[ForShepherd]  lockersh has ended before its job, and the shepherd has adopted the hold
//	[ForExec]      the command has replaced lockersh, and the keeper has adopted the hold
//	[ForCaller]    lockersh --stdio holds the lock for the program that has started it
//
// A shepherd that stands in for a stopped lockersh only renews the hold, so it needs only a [Deadline].
// With --for, lockersh exits after the grant, and no process keeps the hold.
//
// [Attempts] has the rule above these: after each attempt, lockersh either exits or asks for the lock again.
//
// # Phases
//
//	working ──► draining ──► flushing ──► releasing ──► done
//	   │            │            │                       ▲
//	   └────────────┴────────────┴─── Leave ─────────────┘
//
// A job is draining when its processes have ended, and its containers may still run. The start states
// ForExec and ForCaller have no containers, and skip that phase. Only work with Terms.Flushes has the next one.
//
// # Driving a Holder
//
// The driver passes [Started] first. It then passes each event as it happens, and a [Tick] at the time of
// [Holder.Next], until it gets the action [Exit]. It carries the actions of a step out in their order.
//
//	func (d *driver) step(e holder.Event) {
//		for _, action := range d.holder.Step(d.now(), e) {
//			answer := d.perform(action)
//			if answer != nil {
//				d.step(answer)
//			}
//		}
//	}
//
// Some actions have an answer, which the driver passes before anything else. Others start a background task, which
// runs in the background and reports its result as an ordinary event. The comment of each action says which.
//
// # Invariants
//
//   - The lock is released only after the job's processes and containers have ended. The one exception is
//     work that survives SIGKILL after the job's own limit, if no write can be pending. For a
//     guest, no time limit counts as its own.
//   - That includes the containers that no relay knows, if the job was cut short while their client ran.
//   - The lock is released only after the flush, however long that takes.
//   - None of these rules keeps a process waiting for long when its hold is over.
//   - A job is ended only if its lock is lost, or if it has not been saved in time to give way.
//   - The user hears of a loss at most once, and the hook of --on-lost-run runs at most once.
//   - A job that is saved to disk has not lost its lock, so nothing reports a loss.
//   - lockersh exits before its job only if the shepherd has accepted the job.
//   - A job that has finished, or was cancelled, does not ask for its lock again.
package holder

package fsm

// effect carries out a valid command.
func (m *Machine) effect(ask Ask, c Command) Result {
	switch c := c.(type) {
	case Acquire:
		return m.acquire(ask, c)
	case Release:
		return m.release(c)
	case Withdraw:
		return m.withdraw(c)
	case Break:
		return m.breakLocks(c)
	case ProcessGone:
		return m.processGone(c)
	case Renew:
		return m.renew(ask, c)
	case Tick:
		return Result{}
	case NodeJoin:
		return m.nodeJoin(c)
	case NodeGone:
		return m.nodeGone(c)
	case NodesAway:
		return m.nodesAway(c)
	case NodesBack:
		return m.nodesBack(c.Nodes...)
	case RemoveServer:
		return m.removeServer(c)
	case Suspend:
		return m.suspend(c)
	case Resume:
		return m.resume(ask, c)
	case UseFormat:
		return m.useFormat(c)
	case RevokeToken:
		return m.revokeToken(c)
	case Pause:
		return m.pause(c)
	case Unpause:
		return m.unpause(c)
	case PauseSlots:
		return m.pauseSlots(c)
	case UnpauseSlots:
		return m.unpauseSlots(c)
	case ReclaimSlots:
		return m.reclaimSlots(c)
	case Move:
		return m.move(c)
	case KeptBy:
		return m.keptBy(c)
	case Vouch:
		return m.vouch(c)
	case Reprieve:
		return m.reprieve()
	case NoteHosts:
		return m.noteHosts(c)
	case Forget:
		return m.forget(c)
	case OrderOpen:
		return m.orderOpen(ask, c)
	case OrderReport:
		return m.orderReport(c)
	case OrderEnd:
		return m.orderEnd(c)
	case SetSlots:
		return m.setSlots(c)
	case Reserve:
		return m.reserve(c.Pass, nil)
	case Unreserve:
		return m.unreserve(c)
	case FindDeadlocks:
		return m.findDeadlocks()
	case Note:
		return m.note(c)
	case NodeReturned:
		m.nodeReturned(ask.Node)
		return Result{}
	case RenewHolds:
		return m.renewHolds(c)
	case Reclaim:
		return m.reclaim(c)
	case Cancel:
		return m.cancel(c)
	case Extend:
		return m.extend(c)
	case HangUp:
		return m.hangUp(c)
	case NoteTies:
		return m.noteTies(c)
	case NoteHadTies:
		return m.noteHadTies(c)
	case NoteChild:
		return m.noteChild(c)
	case NoteExit:
		return m.noteExit(c)
	case Unsure:
		return m.unsure(c)
	case Settle:
		return m.settle(c)
	case NoteOutside:
		return m.noteOutside(c)
	case NoteWarning:
		return m.noteWarning(c)
	case NoteCheckpoint:
		return m.noteCheckpoint(c)
	case Vacate:
		return m.vacate(c)
	case Stay:
		return m.stay(c)
	case NoteGone:
		return m.noteGone(c)
	case Synced:
		return m.synced(c)
	case Output:
		if c.User == "" && c.Key == 0 {
			return Result{}
		}
		return m.output(c)
	case SetMemory:
		return m.setMemory(c)
	case DropSchedules:
		return m.dropSchedules(c)
	case GiveUp:
		if c.FailedCall == (FailedCall{}) {
			return m.giveUp(c)
		}
		return m.failCall(c)
	case Dismiss:
		return m.dismissJobs(c)
	case Reopen:
		return m.reopen(c)
	}
	return refused(noRule)
}

// noRule refuses a command that effect has no case for. A test rules that out.
const noRule = "this release has no rule for the command"

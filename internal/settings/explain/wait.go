package explain

import (
	"time"

	"github.com/lockerd/lockerd/cluster/api"
)

// Wait says what a wait for the end of a hold waits for, and until when. It returns "" while the hold's job
// simply runs.
func Wait(h api.Hold) string {
	switch {
	case h.Ending != nil && !Silent(h):
		return ending(h).String()
	case h.Doubt != nil || h.Stranded || h.ReturnIn > 0:
		return Doubt(h).String()
	}
	return ""
}

// Silence names a silent host. heard is the Unix time of its last contact, in milliseconds.
func Silence(host string, heard int64) string {
	return "host " + Name(host) + " has been silent for " + seconds(time.Now().UnixMilli()-heard)
}

// silentHold says when the lock of a silent host moves.
func silentHold(h api.Hold) Advice {
	text, moves := Silence(h.Host, h.Doubt.Heard), "; the lock comes free by itself"
	if h.Under != 0 { // the lock stays with the parent, and with its other guests
		moves = "; this hold gives way by itself"
	}
	switch {
	case endsInTime(h) && !isLate(h) && !Stuck(h):
		return Plain(text + moves + within(max(h.Ending.Left, h.Doubt.Left)))
	case Stuck(h) && Facts(h).Writes.KeepLock() && !h.RebootFrees: // a dead pod looks like a host that is down, but its kernel lives
		if h.Pinned {
			text += ", and the hold is " + pinText(h.PinnedBy)
		}
		return Advise("%s; %s; if that whole machine is down, %s", text, killedAdvice(h), forgetAdvice(h.Host))
	case Stuck(h) && h.Under != 0: // a living host without a node falls silent too, when its last job is killed
		if h.Pinned {
			text += ", and the hold is " + pinText(h.PinnedBy)
		}
		return Advise("%s; if it is down, %s; %s", text, forgetAdvice(h.Host), killedAdvice(h))
	case Stuck(h) && h.Pinned:
		return Advise("%s, and the hold is %s; %s; if the host is down, %s", text, pinText(h.PinnedBy), noMoveRule, forgetAdvice(h.Host))
	case Stuck(h) && keptFor(h) == api.KeptForChild: // the host may be up, and forget would free all its locks
		return Advise("%s; %s; if the host is down, %s; if only the program and its children have ended, %s", text, noMoveRule, forgetAdvice(h.Host), runBreakNow(h))
	case Stuck(h):
		return Advise("%s; %s; if the host is down, %s", text, noMoveRule, forgetAdvice(h.Host))
	case h.Overdue:
		return Plain(text + moves + " when a job asks for it")
	case h.Doubt.Left == 0:
		return Plain(text + moves)
	}
	return Plain(text + moves + within(h.Doubt.Left) + ", unless its job answers")
}

// HostWait is like [Wait], for all holds of a silent or unwatched host.
func HostWait(h api.Host) string {
	text := "host " + Name(h.Name) + " is " + Name(h.State)
	if h.State == api.HostSilent {
		text = Silence(h.Name, h.Heard)
	}
	if h.Note != "" {
		text += "; " + Name(h.Note)
	}
	return text + "; " + HostAdvice(h).String()
}

// HostAdvice says how and when the locks of a silent or unwatched host come free.
func HostAdvice(h api.Host) Advice {
	switch {
	case h.SelfFreeing < h.Holds:
		return Advise("it has holds to which no move-after of a lock rule applies; if it is down, %s", forgetAdvice(h.Name))
	case h.Left == 0:
		return Plain("its locks come free by themselves")
	}
	return Plain("its locks come free by themselves" + within(h.Left) + ", unless their jobs answer")
}

func endsInTime(h api.Hold) bool { return h.Ending != nil && h.Ending.Awaits == "" }

// within returns "" for a time that has passed.
func within(ms int64) string {
	if ms <= 0 {
		return ""
	}
	return " in " + seconds(max(ms, 1000))
}

func seconds(ms int64) string {
	return (time.Duration(max(ms, 0)) * time.Millisecond).Round(time.Second).String()
}

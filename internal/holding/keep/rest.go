package keep

import (
	"time"

	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/rules/fact"
	"github.com/lockerd/lockerd/transport"
)

// restOfJob describes the containers and processes that keep a hold after its command. It is zero if there are none.
type restOfJob struct {
	kind  fact.Kept
	names string
	exit  transport.Exit // of the command, if the rest is only left work of a run with --once; otherwise zero
}

// settleTime is how long left work must last before the command's status counts as the job's result. Most such work
// is the end of a pipeline, which the users of that result may need.
const settleTime = time.Second

// CommandResult returns what the calls of --once learn from a command that has ended and left work behind.
// It is zero if they must wait for the end of the hold.
func CommandResult(terms holder.Terms, status int, toldToStop bool) transport.Exit {
	switch {
	case status != 0 && !terms.Success.Has(status):
		return transport.Exit{Known: true, Status: uint8(status)}
	case toldToStop: // such a command may end with any status
		return transport.Exit{Died: true}
	case terms.Flushes: // the file server may yet refuse the writes
		return transport.Exit{}
	}
	return transport.Exit{Known: true, Status: uint8(status), Success: true}
}

func (j Job) rest() restOfJob {
	containers, terms := j.withOutside(j.AskRelay().Containers), j.terms.get()
	names := ListNames(append(containers.Running, j.Processes.Running()...))
	status, ended, cutShort := j.Processes.CommandEnd()
	succeeded := ended && (status == 0 || terms.Success.Has(status))
	isLeftWork := terms.WaitSession && containers.Trouble == "" // in trouble, a container may have ended long ago
	containersGoOn := len(containers.Running) > 0 && !terms.AnyEnd && !isLeftWork
	goesOn := terms.WaitAll || containersGoOn
	var exit transport.Exit
	if ended && terms.RunsOnce {
		exit = CommandResult(terms, status, cutShort)
	}
	switch {
	case names == "":
		return restOfJob{}
	case cutShort:
		return restOfJob{fact.KeptKilled, names, exit}
	case containers.Outside:
		return restOfJob{fact.KeptCutShort, names, exit}
	case succeeded && goesOn:
		return restOfJob{kind: fact.KeptIntended, names: names}
	case ended && terms.WaitSession: // nobody has asked for this work, so it must reach the alarm too
		return restOfJob{fact.KeptCutShort, names, exit}
	}
	return restOfJob{kind: fact.KeptLeftovers, names: names}
}

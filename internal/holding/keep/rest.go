package keep

import "github.com/lockerd/lockerd/internal/rules/fact"

// restOfJob describes the containers and processes that keep a hold after its command. It is zero if there are none.
type restOfJob struct {
	kind  fact.Kept
	names string
}

func (j Job) rest() restOfJob {
	containers, terms := j.withOutside(j.AskRelay().Containers), j.terms.get()
	names := ListNames(append(containers.Running, j.Processes.Running()...))
	status, ended, cutShort := j.Processes.CommandEnd()
	succeeded := ended && (status == 0 || terms.Success.Has(status))
	isLeftWork := terms.WaitSession && containers.Trouble == "" // in trouble, a container may have ended long ago
	containersGoOn := len(containers.Running) > 0 && !terms.AnyEnd && !isLeftWork
	goesOn := terms.WaitAll || containersGoOn
	switch {
	case names == "":
		return restOfJob{}
	case cutShort, containers.Outside:
		return restOfJob{fact.KeptCutShort, names}
	case succeeded && goesOn:
		return restOfJob{fact.KeptIntended, names}
	case ended && terms.WaitSession: // nobody has asked for this work, so it must reach the alarm too
		return restOfJob{fact.KeptCutShort, names}
	}
	return restOfJob{fact.KeptLeftovers, names}
}

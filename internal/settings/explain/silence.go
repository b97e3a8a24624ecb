package explain

import (
	"cmp"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/rules/fact"
)

// DockerExec begins the cause of a pin by a command in a container that is not the job's own.
const DockerExec = "docker exec"

// ifSilent says what becomes of a hold if its host falls silent, and which option of lockersh changes that.
// The option is "" for a hold without a failover time or a lease.
func ifSilent(h api.Hold) (fate, option string) {
	switch {
	case h.Pinned:
		reason, option := pinCause(Facts(h).Pin, h.PinnedBy)
		return "the hold is " + pinText(h.PinnedBy) + ": " + reason + ", so the lock does not fail over", option
	case h.Failover > 0:
		return "the lock fails over if its host is silent for " + Duration(h.Failover), "--failover sets that time"
	case h.Lease > 0:
		return "the lock comes free if its host is silent for " + Duration(h.Lease), "--lease sets that time"
	}
	return "the hold has no failover time, so the lock stays held if its host falls silent", ""
}

// pinCause says why the named part of a job pins its hold, and what would let the lock move.
func pinCause(kind fact.Pin, by string) (reason, option string) {
	const (
		byLease   = "lockersh --lease would let the lock move, while that work may go on; it takes the place of --failover"
		inEngine  = "no pause stops its containers"
		inDaemon  = "no pause stops the daemon that does its work"
		instead   = " would let it move"
		viaDocker = "lockersh --docker" + instead
	)
	program, _, _ := strings.Cut(by, " (")
	switch {
	case kind == fact.PinWrites:
		return "no pause stops pending writes", "lockersh --accept-late-writes" + instead + ", at the risk of damaged files"
	case strings.HasPrefix(program, DockerExec):
		return "no pause stops a command in a container that the job has not started", viaDocker + ", if the job uses docker run in place of docker exec"
	case program == "docker", program == "docker-compose":
		return inEngine, viaDocker + ", if the job calls docker without sudo, -H or --context"
	case strings.HasPrefix(program, "container "):
		return "its engine cannot pause that container", byLease
	case strings.HasPrefix(program, "podman"):
		return inEngine, "podman without sudo, --remote and CONTAINER_HOST" + instead
	case program == "ssh", program == "kubectl":
		return "no pause stops its work on another host", "lockersh --failover on the command line" + instead + ", while that work may go on"
	case strings.HasPrefix(program, "bazel"):
		return inDaemon, "bazel --batch" + instead
	case program == "gradle":
		return inDaemon, "gradle --no-daemon" + instead
	}
	return "its job has a process that cannot be paused", "if sudo has started that process, put sudo in front of lockersh; otherwise " + byLease
}

// pinAdvice adds the ways to end a pinned hold to ifSilent. It leaves out the commands that the hold's other states give.
func pinAdvice(h api.Hold, others []State) Advice {
	isGiven := func(a Advice) bool {
		return slices.ContainsFunc(others, func(s State) bool { return strings.Contains(s.Text.String(), a.String()) })
	}
	fate, option := ifSilent(h)
	text, switchOff := fate+"; "+option+"; if the host fails, ", Plain("switch it off")
	if h.Host != "" && !isGiven(runForget(h.Host)) {
		switchOff = Advise("%s and have an operator or administrator %s", switchOff, runForget(h.Host))
	}
	if h.RebootFrees {
		return Advise("%sreboot it, or %s", text, switchOff)
	}
	if AwaitsWrites(h) || isGiven(freeAdvice(h)) { // while a file server keeps the hold, a sync by hand would hang too, or return too early
		return Advise("%s%s", text, switchOff)
	}
	return Advise("%s%s; %s", text, switchOff, killedAdvice(h))
}

// killedAdvice says how to end a hold whose job was killed on a host without a node.
func killedAdvice(h api.Hold) Advice {
	if Facts(h).Writes.KeepLock() {
		return Advise("if only the job or its container was killed, %s", SyncAdvice(h))
	}
	return Advise("if only the job was killed, make sure that its work has ended, and then %s", runBreakNow(h))
}

// SyncStep is what a person does before the lock of a killed job with pending writes may move. A sync alone is not
// enough: in an outage, it returns while a rename is pending. The time is settle.LongCalm. The text names no host,
// because the host of a hold may be a container that no longer exists.
const SyncStep = "make sure that the file server has been answering the job's machine for two minutes, and run sync on that machine"

// SyncAdvice says how a person ends the hold of such a job.
func SyncAdvice(h api.Hold) Advice { return Advise("%s; then %s", SyncStep, runBreakNow(h)) }

// An Outlook is a hold as its own lockersh knows it.
type Outlook struct {
	Hold   api.Hold // with Failover, Lease, Pinned, PinnedBy and PinKind
	Limit  int64    // of --hold, in milliseconds, or 0
	Risk   string   // the path for [LateWrites], or ""
	ToMove string   // the option that lets a lock move in this mode of lockersh
	ToPin  string   // the options that avoid the Risk

	WouldPin     string // in a job without a failover time or a lease: the part that no pause would stop, or ""
	PartPinnedBy string // the cause of the pin of an inner call's hold, or ""
	PartPinKind  fact.Pin

	Ruled       bool // the failover time comes from a lock rule
	MayBeRuled  bool // a lock rule could give the hold a failover time
	Writes      bool // the job is known to write to a network file system
	Inner       bool // the hold is a part of an outer job's hold, and ends with it unless it is pinned
	Replaceable bool // a newer request ends the hold without an answer of its holder
}

// String says in one line what happens if the host falls silent.
func (o Outlook) String() string {
	fate, option := ifSilent(o.Hold)
	if o.PartPinnedBy != "" && !o.Hold.Pinned {
		reason, option := pinCause(o.PartPinKind, o.PartPinnedBy)
		return "the hold of an inner call is " + pinText(o.PartPinnedBy) + ": " + reason + ", so the lock does not fail over; in that call, " + option
	}
	if o.Ruled {
		option = "move-after in a lock rule sets that time"
	}
	if o.Inner && !o.Hold.Pinned {
		fate, option = "if its host falls silent, this part moves or stays with the outer hold", "the options of the outer lockersh decide that"
	}
	if o.Replaceable {
		fate += "; a newer job with --replace ends it after --notice in any case"
	}
	if o.Limit > 0 && o.Hold.Failover > 0 && !o.Hold.Pinned { // the end of such a hold waits for the failover time
		fate += "; while its host answers, --hold ends it after " + Duration(o.Limit)
	} else if o.Limit > 0 {
		fate += "; --hold ends it after " + Duration(o.Limit) + " in any case"
		if option == "" {
			return fate
		}
	}
	if o.Risk != "" && !o.Hold.Pinned {
		return fate + "; " + LateWrites(Name(o.Risk)) + "; " + o.ToPin + " would keep the lock instead"
	}
	toMove := o.ToMove + " would let it move"
	if o.ToMove == "--hold" {
		toMove += " after a fixed time, even if the job still runs"
	}
	if o.Writes {
		toMove += ", at the risk of damaged files"
	}
	if o.ToMove == "--failover" {
		toMove += ", unless the job has work that no pause stops, as below sudo"
	}
	if o.WouldPin != "" {
		reason, option := pinCause(fact.PinProcess, o.WouldPin)
		toMove = "--failover alone would not let it move, because of " + Name(o.WouldPin) + ": " + reason + "; " + option
	}
	advice := cmp.Or(option, toMove)
	if o.MayBeRuled && (option == "" || o.Hold.Pinned) {
		advice += "; a site can also let it move by move-after in a lock rule"
	}
	return fate + "; " + advice
}

package simulation

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/rules/conflicts"
	"github.com/lockerd/lockerd/internal/rules/holdtime"
)

const (
	fateSlots  = 3
	fewerSlots = 2
	fateMinRun = 3 * time.Second
	// operatorTime is enough for a host to count as silent, and for an operator to act before its jobs pause.
	operatorTime = 30 * time.Second
	// savedStatus is the runner's exit status after a checkpoint.
	savedStatus = 128 + 41
	// notHereStatus is its status if the host cannot restore the job now.
	notHereStatus = 128 + 43
	// lockOption is the one that every job has.
	lockOption = "lock"
)

// holderKind says how a job asks for its lock, and what it does with it.
type holderKind struct {
	site    fateSettings
	options []string
	request locker.Options
	terms   holder.Terms
	// askedTerms are the terms before the grant, which may bring the time of a lock rule.
	askedTerms holder.Terms

	failover, lease bool
	ruled           bool // the site's lock rule gives it its failover time, which its request lacks
	library         bool // its work is one process, which the hold names
	beside          bool // that process leaves the hold to lockersh, instead of client.Client
	saves           bool // it has --checkpoint
}

func (k *holderKind) has(option string) bool { return slices.Contains(k.options, option) }

func (k *holderKind) reserves() bool { return k.has("reserve") }

// A fateOption has the name of lockersh's flag, if there is one. The generator crosses it with all others, as far as
// packages conflicts and request allow. The function set is nil if the models ask for the option by its name.
type fateOption struct {
	name string
	set  func(*holderKind)
}

var fateOptions = []fateOption{
	{lockOption, nil},
	{"program", func(k *holderKind) { k.library = true }},
	{"exec", func(k *holderKind) { k.library, k.beside = true, true }},
	{"stdio", func(k *holderKind) { k.library, k.beside = true, true }},
	{"for", func(k *holderKind) { k.library, k.beside, k.request.KeepOnClose = true, true, true }},
	{"reserve", func(k *holderKind) { k.library = true }},
	{"failover", func(k *holderKind) { k.request.Failover = k.site.term }},
	{"long-failover", func(k *holderKind) { k.request.Failover = shippedTerm }},
	{"slow-failover", func(k *holderKind) { k.request.Failover = k.site.term + operatorTime }},
	{"lease", func(k *holderKind) { k.request.Lease = k.site.term }},
	{"hold", func(k *holderKind) { k.request.HoldLimit = 2 * k.site.term }},
	{"timeout", func(k *holderKind) { k.request.WaitLimit = k.site.term }},
	{"try", func(k *holderKind) { k.request.Try = true }},
	{"connect-tries", func(k *holderKind) { k.request.ConnectTries = 1 }},
	{"once", func(k *holderKind) { k.request.Once = forever }},
	{"once-retry", func(k *holderKind) { k.request.Once, k.request.Retry = forever, true }},
	{"newest", func(k *holderKind) { k.request.Newest = true }},
	{"replace", func(k *holderKind) { k.request.Newest, k.request.Replace = true, true }},
	{"priority", func(k *holderKind) { k.request.Priority = 1 }},
	{"preemptible", func(k *holderKind) { k.request.PreemptAfter = fateMinRun }},
	{"checkpoint", (*holderKind).useCheckpoints},
	{"checkpoint-every", func(k *holderKind) {
		k.useCheckpoints()
		k.request.Job.Checkpoints = "/checkpoints"
	}},
	{"log", nil},
	{"shared", func(k *holderKind) { k.request.Shared = true }},
	{"slots", func(k *holderKind) { k.request.Slots, k.request.Take = fateSlots, 1 }},
	{"take", func(k *holderKind) { k.request.Slots, k.request.Take = fateSlots, 2 }},
	{"fewer-slots", func(k *holderKind) { k.request.Take = max(k.request.Take, 1) }},
	{"all", func(k *holderKind) { k.request.All = true }}, // it takes a second lock too
	{"choice", nil}, // it takes that second lock if the first is busy
	{"job", nil},    // see givenName
	{"standby", func(k *holderKind) { k.request.Standby = true }},
	{"guests", func(k *holderKind) { k.request.Guests = true }},
	{"ticket", func(k *holderKind) { k.request.Ticket, k.terms.Guest = "of the parent", true }},
	{"reentrant", nil}, // the command of another job starts it
	{"wait-all", func(k *holderKind) { k.terms.WaitAll = true }},
	{"kill-rest", nil},
	{"docker", nil},
	{"pod", nil}, // see namespace
	{"pid-1", func(k *holderKind) { k.terms.FirstProcess = true }},
	{"files", func(k *holderKind) { k.terms.Flushes = true }},
	{"writes", func(k *holderKind) { k.terms.Flushes = true }}, // they begin in mid-run
	{"accept-late-writes", func(k *holderKind) { k.terms.AcceptsLateWrites = true }},
}

func (k *holderKind) useCheckpoints() {
	k.saves, k.request.Movable = true, true
	k.terms.Checkpoints = holder.Checkpoints{Restores: true, SavedStatus: savedStatus, NotHereStatus: notHereStatus}
}

// impliedFlags has the flags of lockersh whose conflicts an option has too.
var impliedFlags = map[string]string{
	"program": "stdio", "long-failover": "failover", "slow-failover": "failover", "once-retry": "once", "fewer-slots": "slots",
	"checkpoint-every": "checkpoint",
}

// undrawnFlags are the other flags of lockersh.
const undrawnFlags = "" +
	// These change only messages, statuses, names or the way to the servers.
	"success-status status log-direct reason local verbose quiet name busy-status on-lost on-lost-run fence-fd print-env " +
	"dhost port path connect-delay nonblock wait conflict-exit-code exclusive command locklist json ignore-defaults debug help version " +
	// This is flock's name for --no-wait-all.
	"close " +
	// The seed sets these times for all jobs.
	"grace notice min-run " +
	// Each job with --for calls this.
	"release " +
	// The fault nest gives it to some of its calls.
	"fail-on-deadlock " +
	// The simulation has no model for these.
	"checkpointable checkpoint-zstd checkpoint-trust checkpoint-setuid checkpoint-accept checkpoint-wait"

func TestFatesKnowEachFlagOfLockersh(t *testing.T) {
	files, err := filepath.Glob("../../cmd/lockersh/internal/options/[^.]*.go")
	var flags []string
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, group := range regexp.MustCompile(`\{\s*"[A-Z][^"]*ptions[^"]*",\s*"([a-z -]+)",?\s*\}`).FindAllSubmatch(text, -1) {
			flags = append(flags, strings.Fields(string(group[1]))...)
		}
	}
	if len(flags) == 0 {
		t.Fatal("cannot read the options of lockersh: ", err)
	}
	for _, flag := range flags {
		if !slices.Contains(slices.Concat(fullDeck().options, strings.Fields(undrawnFlags)), flag) {
			t.Errorf("add --%s to fateOptions, or to undrawnFlags if it cannot change the fate of a lock", flag)
		}
	}
	err = allAmong(flags, strings.Fields(undrawnFlags)...)
	if err != nil {
		t.Error("the groups of lockersh's help have lost a flag of undrawnFlags: ", err)
	}
}

// newHolderKind fails if the options do not go together.
func newHolderKind(site fateSettings, options []string) (*holderKind, error) {
	k := &holderKind{site: site, options: options, request: locker.Options{Autounlock: true, HoldLimit: locker.NoLimit}}
	for _, name := range options {
		i := slices.IndexFunc(fateOptions, func(o fateOption) bool { return o.name == name })
		if i < 0 {
			return nil, fmt.Errorf("there is no option %q", name)
		}
		if set := fateOptions[i].set; set != nil {
			set(k)
		}
	}
	o, t := &k.request, &k.terms
	if k.has("fewer-slots") {
		o.Slots = fewerSlots
	}
	if k.saves && o.Failover == 0 && o.Lease == 0 {
		o.Failover = site.term
	}
	if o.Lease > 0 && k.has("files") { // otherwise lockersh refuses the line
		t.AcceptsLateWrites = true
	}
	if k.isInner() && k.has("files") { // only a hold with a failover time can be pinned
		o.Failover = site.term
	}
	t.WaitSession = !t.WaitAll && !k.saves // see jobTreeTerms
	k.failover, k.lease = o.Failover > 0, o.Lease > 0
	t.Lease, t.Failover, t.Grace, t.LostSignal = o.Lease, o.Failover, site.grace, syscall.SIGTERM
	if k.lease {
		t.Grace = min(t.Grace, holdtime.Terms{Lease: t.Lease}.LeaseGrace())
	}
	o.MoveRule = k.moveRuleOf()
	k.ruled = site.moveRule && o.MoveRule != locker.NoMoveRule && !k.lease && !k.has("ticket")
	if k.ruled && k.library { // it heeds its warning within the last quarter
		t.Grace = min(t.Grace, site.term/10)
	}
	k.askedTerms = *t
	if k.ruled {
		k.failover, *t = true, t.Under(site.term)
	}
	o.Notice, o.Awaited = holder.Notice(t.Grace), o.Replace && !k.has("program") && (!k.has("stdio") || k.has("files"))
	if k.reserves() {
		o.Notice = 0
	}
	if !k.reserves() && !k.has("for") && !k.has("program") {
		o.Command, o.Job.Reports, o.Job.Resumes = "work", !k.library, k.saves
	}
	conflict := conflicts.Check(func(flag string) bool {
		return slices.ContainsFunc(options, func(name string) bool { return name == flag || impliedFlags[name] == flag })
	})
	asked := *o
	asked.Locks = []string{"a"}
	if k.has("all") || k.has("choice") {
		asked.Locks = []string{"a", "b"}
	}
	return k, cmp.Or(conflict, asked.CheckTerms(), k.checkModel())
}

// moveRuleOf is the choice of lockersh or of the library. The option slow-failover stands for --failover on the
// command line, and the other two for a default. An inner call has --failover off.
func (k *holderKind) moveRuleOf() locker.MoveRule {
	decidesItself := k.has("slow-failover") || k.isInner()
	reliesOnPin := k.has("files") && !k.terms.AcceptsLateWrites
	switch {
	case !k.site.moveRule, decidesItself, reliesOnPin, k.has("exec"), k.reserves(), k.has("for") && k.has("hold"):
		return locker.NoMoveRule
	case k.library:
		return locker.ToldBeforeMove
	}
	return locker.PausedBeforeMove
}

// ruledKinds are the holders that can follow a lock rule.
var ruledKinds = []string{"command", "program", "stdio", "for"}

func (k *holderKind) ruledKind() string {
	return ruledKinds[max(0, slices.IndexFunc(ruledKinds, k.has))]
}

// checkModel has the limits that neither table of conflicts knows.
func (k *holderKind) checkModel() error {
	const plain = "lock hold timeout try priority connect-tries "
	for option, others := range map[string]string{
		"reserve": plain + "reserve slots take all",
		"for":     plain + "for slots take all shared choice newest",
	} {
		if k.has(option) && allAmong(strings.Fields(others), k.options...) != nil {
			return fmt.Errorf("%s goes only with: %s", option, others)
		}
	}
	switch {
	case k.has("program"):
		return allAmong(slices.Collect(maps.Keys(k.programOptions(""))), k.options...)
	case k.has("reentrant"): // the times of the outer job cover it
		return allAmong([]string{lockOption, "reentrant", "try", "timeout", "priority", "wait-all", "kill-rest", "files"}, k.options...)
	case k.has("all") && (k.request.Slots > 0 || k.has("ticket") || k.has("choice")):
		return errors.New("the judge knows the slots of only one lock")
	case k.has("pid-1") && (k.library || k.has("docker")):
		return errors.New("the first process of a pod has a command, and no engine")
	case k.has("choice") && (k.has("ticket") || k.saves):
		return errors.New("a guest and a job with checkpoints have no choice")
	case k.saves && (k.request.Slots > 0 || k.has("all")):
		return errors.New("--checkpoint takes a whole lock")
	}
	return nil
}

// programOptions has all the options of a program with client.Client.
func (k *holderKind) programOptions(ticket string) map[string][]client.Option {
	o := &k.request
	pool := []client.Option{client.Slots(o.Slots), client.Take(o.Take)}
	return map[string][]client.Option{
		lockOption: nil, "program": {client.Notice(o.Notice)}, "lease": {client.Lease(o.Lease)}, "hold": {client.HoldLimit(o.HoldLimit)},
		"try": {client.Try()}, "newest": {client.Newest()}, "replace": {client.Replace(o.Notice)}, "priority": {client.Priority(o.Priority)},
		"shared": {client.Shared()}, "slots": pool, "take": pool, "ticket": {client.Ticket(ticket)}, "job": nil, "pod": nil, "standby": {client.Standby()},
	}
}

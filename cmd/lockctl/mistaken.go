package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/settings/explain"
)

// This file recognizes the name of a job or a host where a command expects a lock. Any text can name a lock, so a
// question that fails gives no hint, and the command goes on. All names are encoded as in the HTTP API.

// hintTime limits the questions for one hint.
const hintTime = 5 * time.Second

// lockOfJob returns a lock under which a job has this name, and a sentence that says so. Both are "" if there is no
// such job, or if jobs have run under a lock with this name.
func (p *program) lockOfJob(ctx context.Context, name string) (lock, sentence string) {
	if name == "" {
		return "", ""
	}
	ctx, cancel := context.WithTimeout(ctx, hintTime)
	defer cancel()
	asLock, err := ask(ctx, p, with((*admin.Client).Jobs, admin.JobQuery{Lock: name}))
	if err != nil || len(asLock.Jobs) > 0 {
		return "", ""
	}
	asJob, err := ask(ctx, p, with((*admin.Client).Jobs, admin.JobQuery{Job: name}))
	if err != nil || len(asJob.Jobs) == 0 {
		return "", ""
	}
	explain.SortJobs(asJob.Jobs)
	lock = asJob.Jobs[0].Lock
	sentence = fmt.Sprintf("%s is the name of a job under the lock %s", plain(name), plain(lock))
	if len(asJob.Jobs) > 1 {
		sentence += fmt.Sprintf(" and %d more", len(asJob.Jobs)-1)
	}
	return lock, sentence
}

// jobNameHint returns the call of a command that a user means with the name of a job, or "".
func (p *program) jobNameHint(ctx context.Context, name, command string) string {
	lock, sentence := p.lockOfJob(ctx, name)
	if lock == "" {
		return ""
	}
	option := ""
	if verb, _, _ := strings.Cut(command, " "); slices.Contains([]string{"jobs", "logs", "dismiss"}, verb) {
		option = jobOption(name, lock)
	}
	return fmt.Sprintf("%s: use lockctl %s %s%s", sentence, command, option, explain.Argument(lock))
}

// noteJobName prints the result of jobNameHint, to explain an empty answer.
func (p *program) noteJobName(ctx context.Context, name, command string) {
	hint := p.jobNameHint(ctx, name, command)
	if hint != "" {
		fmt.Fprintln(p.errs, "lockctl:", hint)
	}
}

// knowsLock reports whether a lock is in use, has a stored count, or has had runs.
func (p *program) knowsLock(ctx context.Context, name string) (bool, error) {
	why, err := ask(ctx, p, whyOf(name, ""))
	if err != nil || isKnownLock(why) {
		return err == nil, err
	}
	page, _ := ask(ctx, p, with((*admin.Client).Jobs, admin.JobQuery{Lock: name})) // it has the runs of the libraries too
	return len(page.Jobs) > 0, nil
}

// otherMeaning says what else a user may mean with the name of an unknown lock in lockctl pause, or returns "".
func (p *program) otherMeaning(ctx context.Context, name string) string {
	ctx, cancel := context.WithTimeout(ctx, hintTime)
	defer cancel()
	known, err := p.knowsLock(ctx, name)
	if known || err != nil {
		return ""
	}
	host := p.drainArguments(ctx, name)
	if host != "" {
		return fmt.Sprintf("%s is the name of a host: use lockctl drain %s", plain(name), host)
	}
	parts := strings.SplitN(name, ":", maxParts)
	for i := 0; i < len(parts) && len(parts) > 1; i++ {
		known, _ = p.knowsLock(ctx, parts[i])
		if known {
			return fmt.Sprintf("%s is a list of locks: pause each of them, as in lockctl pause %s", plain(name), explain.Argument(parts[i]))
		}
	}
	if strings.HasSuffix(name, "/") {
		return fmt.Sprintf("%s looks like a prefix: use lockctl pause %s", plain(name), explain.Argument(name+"*"))
	}
	return p.jobNameHint(ctx, name, "pause")
}

// drainArguments returns the arguments of lockctl drain for a known node or host, or else "".
func (p *program) drainArguments(ctx context.Context, name string) string {
	err := p.checkLive(ctx, name)
	if err == nil {
		return explain.Argument(name)
	}
	hosts, _ := ask(ctx, p, (*admin.Client).Hosts)
	if slices.ContainsFunc(hosts, func(h api.Host) bool { return namesHost(name, h.Name) }) {
		return "--host " + explain.Argument(name)
	}
	return ""
}

// namesHost reports whether a drain of name would affect a host. A host without a domain, such as "n7", matches that
// name with any domain, even "n7.mistyped.example". So name must also be no longer than host.
func namesHost(name, host string) bool {
	drained := schema.Pauses{{Pause: schema.Pause{Scope: schema.ScopeHost, Name: schema.LowerHost(strings.TrimSuffix(name, "."))}}}
	return drained.Covering(nil, host) != nil && len(drained[0].Name) <= len(host)
}

// checkPauseName catches a pause that would not stop what its user means. A lock that has never been used may have such
// a name too, so the result is only a note. But the status of --wait would say that the jobs have ended, so that is refused.
//
// For lockctl pause, a name looks like a mistake if the cluster knows no lock with that name, and the name:
//
//   - belongs to a host or a job;
//   - is a list with colons, such as a:b; or
//   - ends with /.
func (p *program) checkPauseName(ctx context.Context, req api.PauseRequest, wait bool) (note string, err error) {
	note, err = p.checkPoolName(ctx, req)
	if err != nil || note != "" || req.Scope != api.ScopeLock {
		return note, err
	}
	meaning := p.otherMeaning(ctx, req.Name)
	switch {
	case meaning == "":
		return "", nil
	case wait:
		return "", fmt.Errorf("%w: no such lock is in use (to pause it anyway, leave out --wait); %s", errRefused, meaning)
	}
	return "this pause covers only a lock with exactly this name, and no such lock is in use; " + meaning, nil
}

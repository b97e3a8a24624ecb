package console

// This file has the buttons. Each asks the viewer's access.Rights, and is nil if they do not allow its request.

import (
	"encoding/json"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/transport"
)

// The labels of the buttons that advice names.
const (
	labelBreak    = "Break"
	labelBreakNow = "Break now"
	labelForget   = "Forget"
	labelResume   = "Resume"
	labelThaw     = "Thaw"
)

// action is a button that sends a request to the HTTP API. The node encodes the request's body.
// The page's script must not, because a JavaScript number cannot represent every fence exactly.
type action struct {
	Label, Question, Path, Body string

	Subject    string // a later action with the same subject replaces the result of this one
	Title      string // heads the result
	AsksReason bool   // the script adds the user's answer to Body

	// One of these is set.
	Done    string // the result, if the API's success is all that there is to know
	Outcome string // the address that tells the result: see outcome
}

// offer returns the button with its request, or nil if that is not allowed.
func offer(allowed bool, a action, request any) *action {
	if !allowed {
		return nil
	}
	body, _ := json.Marshal(request) // the API's request types can always be encoded
	a.Body = string(body)
	return &a
}

func (p *page) breakButton(h *schema.Hold) *action {
	locks, fence := elide(strings.Join(h.Locks, " "), maxPhrase), fmt.Sprint(h.Fence)
	about := url.Values{"of": {"break"}, "name": {h.Locks[0]}, "id": {fence}}
	a, effect := action{Label: labelBreak, Path: "/v1/break?wait_ms=0", Subject: "hold " + fence}, "Its process may go on running."
	switch {
	case h.Ending != nil, h.Stranded(), h.Notice == 0 && h.Suspended == nil && !h.IsReserved(): // a plain break would leave the holder its lock
		a.Label, a.Path = labelBreakNow, a.Path+"&now=1"
	case h.Notice != 0:
		effect = "The lock is free when its job has ended."
		about.Set("told", h.Process.Host)
	}
	a.Question = fmt.Sprintf("Break the hold of %s on %s? %s", shortName(h.UserName()), locks, effect)
	a.Title, a.Outcome = a.Label+" "+locks, outcomeURL(about)
	return offer(p.Rights.MayBreak(h), a, api.BreakRequest{Locks: transport.ListToUTF8(h.Locks[:1]), By: transport.ToUTF8(p.Rights.Actor), Fence: uint64(h.Fence)})
}

// locksAt returns the locks of all holds and waiters of a host, hidden ones too.
func (p *page) locksAt(origins []schema.Origin) (locks []string) {
	for _, h := range p.state.table.Holds {
		if slices.Contains(origins, h.Process.Origin()) {
			locks = append(locks, h.Locks...)
		}
	}
	for _, w := range p.state.table.Waits {
		if slices.Contains(origins, w.Request.Process.Origin()) {
			locks = append(locks, w.Request.Locks...)
		}
	}
	return locks
}

func (p *page) forgetButton(h api.Host, origins []schema.Origin) *action {
	name := transport.FromUTF8(h.Name)
	allowed := p.Rights.Operates && (p.Rights.Unbreakable == nil || p.Rights.MayOperate(p.locksAt(origins)...))
	return offer(allowed, action{
		Label: labelForget, Path: "/v1/forget", Subject: "host " + hostURL(name) + " " + h.Boot, Title: "Forget " + shortName(name),
		Question: fmt.Sprintf("Is %s really down? Its holds (%d) end, and other jobs get the locks. A hold with --failover lasts until its job must have paused.", shortName(name), h.Holds),
		Outcome:  outcomeURL(url.Values{"of": {"forget"}, "name": {name}, "boot": {h.Boot}}),
	}, api.ForgetRequest{Host: h.Name, Boot: h.Boot})
}

func (p *page) thawButton(o api.OrderInfo) *action {
	id := strconv.FormatUint(o.ID, 10)
	return offer(p.Rights.Thaws, action{
		Label: labelThaw, Path: "/v1/orders/thaw", Subject: "order " + id, Title: "Thaw order " + id,
		Question: fmt.Sprintf("End order %d (%s by %s)?", o.ID, shortName(o.Action), shortName(o.By)),
		Outcome:  outcomeURL(url.Values{"of": {"thaw"}, "id": {id}}),
	}, api.ThawRequest{ID: o.ID})
}

// resumeButton ends a grant stop or a drain. what names its object for people.
func (p *page) resumeButton(v api.PauseRequest, what string) *action {
	return offer(p.mayStop(v), action{
		Label: labelResume, Path: "/v1/resume", Subject: stopSubject(v), Title: "Resume " + what,
		Question: "Resume grants for " + what + "?",
		Done:     "Grants for " + what + " have resumed, unless another pause or drain on the first page holds them back.",
	}, v)
}

// PauseButton stops or resumes the grants of a lock.
func (p *page) PauseButton(lock string) *action {
	return p.stopButton("Pause", schema.ScopeLock, api.ScopeLock, lock)
}

// DrainButton stops or resumes the grants to a host.
func (p *page) DrainButton(host string) *action {
	return p.stopButton("Drain", schema.ScopeHost, api.ScopeHost, schema.LowerHost(host))
}

func (p *page) stopButton(label string, scope schema.Scope, scopeName, name string) *action {
	v, what := api.PauseRequest{Scope: scopeName, Name: transport.ToUTF8(name)}, scopeName+" "+shortName(name)
	if slices.ContainsFunc(p.table.Pauses, func(s schema.Paused) bool { return s.Scope == scope && s.Name == name }) {
		return p.resumeButton(v, what)
	}
	return offer(p.mayStop(v) && p.HasTable, action{
		Label: label, Path: "/v1/pause", Subject: stopSubject(v), Title: label + " " + what, AsksReason: true,
		Question: "Stop new grants for " + what + "? Running jobs go on. Give a reason:",
		Done:     "There are no new grants for " + what + " until you press Resume. Running jobs go on.",
	}, v)
}

func (p *page) mayStop(v api.PauseRequest) bool {
	switch name := transport.FromUTF8(v.Name); v.Scope {
	case api.ScopeHost:
		return p.Rights.MayOperate()
	case api.ScopePrefix:
		return p.Rights.MayOperateBelow(name)
	default:
		return p.Rights.MayOperate(name)
	}
}

func stopSubject(v api.PauseRequest) string {
	return fmt.Sprintf("stop %s %q %s", v.Scope, v.Name, v.Slots)
}

// dismissButton closes the open failures under a lock, as far as the viewer may.
func (p *page) dismissButton(j api.Job) *action {
	name := transport.FromUTF8(j.Lock)
	what := "failures of " + shortName(name)
	if !p.Rights.MayOperate(name) {
		what += " that belong to " + shortName(p.Rights.User)
	}
	allowed := slices.ContainsFunc(j.Open, func(f api.OpenFailure) bool { return p.Rights.MayDismiss(name, transport.FromUTF8(f.Last.User)) })
	return offer(allowed, action{
		Label: "Dismiss", Path: "/v1/dismiss", Subject: "failures " + lockURL(name), Title: "Dismiss " + shortName(name),
		Question: "Dismiss all open " + what + "? They stay in the history.", Done: "The " + what + " are dismissed.",
	}, api.DismissRequest{Lock: j.Lock})
}

// IsReadOnly reports whether no page has a button for the viewer.
func (p *page) IsReadOnly() bool {
	return !p.Rights.Breaks && !p.Rights.Operates && !p.Rights.Dismisses
}

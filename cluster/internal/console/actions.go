package console

// This file has the buttons. Each asks the viewer's access.Rights, and is nil if they do not allow its request.

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/settings/explain"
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
	locks, fence := listOf(h.Locks), fmt.Sprint(h.Fence)
	a, effect := action{Label: labelBreak, Path: "/v1/break?wait_ms=0", Subject: "hold " + fence}, "Its process may go on running."
	switch {
	case h.Ending != nil, h.Stranded(), h.Notice == 0 && h.Suspended == nil && !h.IsReserved(): // a plain break would leave the holder its lock
		a.Label, a.Path = labelBreakNow, a.Path+"&now=1"
	case h.Notice != 0:
		effect = "Its job is told to stop, and the hold ends when the job has stopped."
	}
	hasGuests := h.IsReserved() || p.hasGuests(h.Fence)
	if hasGuests {
		effect += " The holds of the jobs that run inside it are broken too."
	}
	if len(h.Locks) == 1 {
		locks = partOf(h.Locks[0], h.Details().Numbers)
	}
	a.Question = fmt.Sprintf("Break the hold of %s on %s? %s", shortName(h.UserName()), locks, effect)
	a.Title, a.Outcome = a.Label+" "+listOf(h.Locks), outcomeURL(brokenHoldQuery(h, hasGuests))
	return offer(p.Rights.MayBreak(h), a, api.BreakRequest{Locks: transport.ListToUTF8(h.Locks[:1]), By: transport.ToUTF8(p.Rights.Actor), Fence: uint64(h.Fence)})
}

// hasGuests reports whether other holds use the locks of a hold.
func (p *page) hasGuests(f schema.Fence) bool {
	if p.parents == nil {
		p.parents = make(map[schema.Fence]bool)
		for _, h := range p.state.table.Holds {
			if h.Under() != 0 {
				p.parents[h.Under()] = true
			}
		}
	}
	return p.parents[f]
}

// locksAt returns the locks of the holds of a host, and those of its waiters.
func locksAt(t schema.Table, origins []schema.Origin) (held, wanted []string) {
	for _, h := range t.Holds {
		if slices.Contains(origins, h.Process.Origin()) {
			held = append(held, h.Locks...)
		}
	}
	for _, w := range t.Waits {
		if slices.Contains(origins, w.Request.Process.Origin()) {
			wanted = append(wanted, w.Request.Locks...)
		}
	}
	return held, wanted
}

func (p *page) forgetButton(h api.Host, origins []schema.Origin) *action {
	if !p.Rights.Operates || p.Rights.Unbreakable != nil && !p.Rights.MayOperate(slices.Concat(locksAt(p.state.table, origins))...) {
		return nil
	}
	name := transport.FromUTF8(h.Name)
	held, _ := locksAt(p.table, origins)
	slices.Sort(held)
	question := fmt.Sprintf("Is %s really down? Its holds on %s end, and other jobs get the locks.", shortName(name), listOf(slices.Compact(held)))
	if p.Hides {
		question += " So do the holds that lock rules hide from you."
	}
	if h.Waiters > 0 {
		question += fmt.Sprintf(" Its waiters (%d) are cancelled.", h.Waiters)
	}
	if len(p.drainsOf(name, origins)) > 0 {
		question += " Its drain may end too."
	}
	return offer(true, action{
		Label: labelForget, Path: "/v1/forget", Subject: "host " + hostURL(name) + " " + h.Boot, Title: "Forget " + shortName(name),
		Question: question + " A hold with --failover lasts until its job must have paused.",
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
	}, literal(v))
}

// literal ends the name of a host with a dot. Otherwise the API would take it for the name of a node, which may be on another host.
func literal(v api.PauseRequest) api.PauseRequest {
	if v.Scope == api.ScopeHost {
		v.Name += "."
	}
	return v
}

// PauseButton stops the grants of a lock.
func (p *page) PauseButton(lock string) *action {
	return p.stopButton("Pause", schema.ScopeLock, api.ScopeLock, lock)
}

// DrainButton stops the grants to a host.
func (p *page) DrainButton(host string) *action {
	if len(p.drainsOf(host, nil)) > 0 { // also under its name with or without a domain
		return nil
	}
	return p.stopButton("Drain", schema.ScopeHost, api.ScopeHost, schema.LowerHost(host))
}

func (p *page) stopButton(label string, scope schema.Scope, scopeName, name string) *action {
	v, what := api.PauseRequest{Scope: scopeName, Name: transport.ToUTF8(name)}, scopeName+" "+shortName(name)
	if slices.ContainsFunc(p.table.Pauses, func(s schema.Paused) bool { return s.Scope == scope && s.Name == name }) {
		return nil // the page shows that pause, with its own button
	}
	return offer(p.mayStop(v) && p.HasTable, action{
		Label: label, Path: "/v1/pause", Subject: stopSubject(v), Title: label + " " + what, AsksReason: true,
		Question: "Stop new grants for " + what + "? Running jobs go on. Give a reason:",
		Done:     "There are no new grants for " + what + " until you press Resume. Running jobs go on.",
	}, literal(v))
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

// maxDismissed is the number of failures that a browser's dialog can show whole.
const maxDismissed = 15

// dismissButton closes the failures that its dialog lists. These are the first ones of a row that the viewer may dismiss.
func (p *page) dismissButton(j api.Job) *action {
	name := transport.FromUTF8(j.Lock)
	mayDismiss := func(f api.OpenFailure) bool { // a server of format 16 gives no id
		return f.ID != "" && p.Rights.MayDismiss(name, transport.FromUTF8(f.Last.User))
	}
	chosen := first(keep(j.Open, mayDismiss), maxDismissed).Rows
	if len(chosen) == 0 {
		return nil
	}
	var ids, lines []string
	for _, f := range chosen {
		ids, lines = append(ids, f.ID), append(lines, p.failureLine(f))
	}
	what := "the failure of " + jobName(chosen[0].Last)
	if len(chosen) > 1 {
		what = fmt.Sprintf("the failures of %d jobs", len(chosen))
	}
	what += " under " + shortName(name)
	question := "Dismiss " + what + "?\n\n" + strings.Join(lines, "\n") + "\n\nThe history keeps the runs. All other failures stay open."
	if j.Overdue {
		question += " If such a job is overdue, it is excused until its next run."
	}
	request := api.DismissRequest{Lock: j.Lock, Failures: strings.Join(ids, ",")}
	return offer(true, action{
		Label: "Dismiss", Path: "/v1/dismiss", Subject: "failures " + lockURL(name) + " " + request.Failures, Title: "Dismiss " + shortName(name),
		Question: question, Done: "You have dismissed " + what + ".",
	}, request)
}

func jobName(r api.Record) string {
	user := shortName(transport.FromUTF8(r.User))
	if r.Job == "" {
		return "a job of " + user
	}
	return user + "'s job " + shortName(transport.FromUTF8(r.Job))
}

// failureLine tells a failure from the others in a dialog.
func (p *page) failureLine(f api.OpenFailure) string {
	line := fmt.Sprintf("%s (%s): %s, %s", shortName(transport.FromUTF8(cmp.Or(f.Last.Job, f.Last.Command, "no name"))), shortName(transport.FromUTF8(f.Last.User)),
		explain.Failure(f.Last), p.time(f.Last.Ended).Format("Jan 2 15:04:05 MST"))
	if f.Runs > 1 {
		line += fmt.Sprintf(", %d times in all", f.Runs)
	}
	return elide(line, maxPhrase)
}

// IsReadOnly reports whether no page has a button for the viewer.
func (p *page) IsReadOnly() bool {
	return !p.Rights.Breaks && !p.Rights.Operates && !p.Rights.Dismisses
}

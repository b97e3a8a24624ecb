package console

// This file has the console's words for the advice that it shares with lockctl.

import (
	"slices"
	"strings"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/transport"
)

// remedies has the words that replace a command of lockctl.
var remedies = map[string]struct {
	words  string
	breaks bool // the viewer's right to break decides who presses the button; other advice says who has it
}{
	api.RemedyBreak:        {words: "press " + labelBreak, breaks: true},
	api.RemedyBreakNow:     {words: "press " + labelBreakNow, breaks: true},
	api.RemedyForget:       {words: "press " + labelForget + " on the page of hosts"},
	api.RemedyForgetSilent: {words: "press " + labelForget + " on the page of hosts, beside the hosts"},
	api.RemedyResume:       {words: "the first page lists them, and an operator can press " + labelResume + " there"},
	api.RemedyResumeHost:   {words: "an operator can press " + labelResume + " on the first page"},
	api.RemedyThaw:         {words: "an administrator can press " + labelThaw + " on the first page"},
	api.RemedyFindHold:     {words: "the page of locks has that hold"},
	api.RemedyListHosts:    {}, // the next step names that page
}

// withButtons words advice so that it names buttons. A viewer who may not break the hold is sent to an operator.
// A remedy of a newer node keeps the words of lockctl.
func withButtons(advice explain.Advice, mayBreak bool) string {
	var b strings.Builder
	for _, phrase := range advice {
		switch r, known := remedies[phrase.Remedy]; {
		case !known:
			b.WriteString(phrase.Text)
		case r.breaks && !mayBreak:
			b.WriteString("ask an operator to " + r.words)
		default:
			b.WriteString(r.words)
		}
	}
	return b.String()
}

// advice words advice about the cluster.
func (p *page) advice(a explain.Advice) string { return withButtons(a, p.Rights.Operates) }

// Worded returns a problem in the console's words.
func (p *page) Worded(v api.Problem) api.Problem {
	text, do := explain.ProblemAdvice(v)
	if len(p.LocksOf(v).Rows) > 0 { // the page has links to the locks instead
		do = slices.DeleteFunc(slices.Clone(do), func(phrase api.Phrase) bool { return phrase.Remedy == api.RemedyFindHold })
	}
	v.Text, v.Do, v.Phrases = p.advice(text), p.advice(do), nil
	return v
}

// LocksOf returns the locks of a problem's holds, as far as the viewer may see these holds.
func (p *page) LocksOf(v api.Problem) some[string] {
	if v.Holds == nil {
		return some[string]{}
	}
	var names []string
	for _, h := range v.Holds.First {
		if locks := transport.ListFromUTF8(h.Locks); p.visibility.Sees(locks) {
			names = append(names, locks...)
		}
	}
	slices.Sort(names)
	return first(slices.Compact(names), 2*maxNames)
}

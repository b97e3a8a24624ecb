package explain

import (
	"fmt"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/cluster/api"
)

// Advice is a text whose remedies are marked, so that the console can name its buttons in place of lockctl's commands.
type Advice []api.Phrase

// Plain returns advice without a remedy.
func Plain(text string) Advice { return Advice{{Text: text}} }

// Advise is like fmt.Sprintf, and keeps the remedies of the arguments that are [Advice]. Each verb must be one letter.
func Advise(format string, args ...any) (a Advice) {
	if false {
		_ = fmt.Sprintf(format, args...) // lets go vet check the callers
	}
	text := ""
	for _, arg := range args {
		at := strings.IndexByte(format, '%')
		if inner, isAdvice := arg.(Advice); isAdvice {
			a, text = a.then(api.Phrase{Text: text + format[:at]}).then(inner...), ""
		} else {
			text += fmt.Sprintf(format[:at+2], arg)
		}
		format = format[at+2:]
	}
	return a.then(api.Phrase{Text: text + format})
}

// then appends phrases, and joins neighbours that have no remedy.
func (a Advice) then(more ...api.Phrase) Advice {
	for _, p := range more {
		switch last := len(a) - 1; {
		case p.Text == "":
		case last >= 0 && p.Remedy == "" && a[last].Remedy == "":
			a[last].Text += p.Text
		default:
			a = append(a, p)
		}
	}
	return a
}

// String returns the advice in the words of lockctl.
func (a Advice) String() string {
	var b strings.Builder
	for _, p := range a {
		b.WriteString(p.Text)
	}
	return b.String()
}

// Phrases returns what the HTTP API sends beside the text: nothing, unless the advice names a remedy.
func (a Advice) Phrases() []api.Phrase {
	if !slices.ContainsFunc(a, func(p api.Phrase) bool { return p.Remedy != "" }) {
		return nil
	}
	return a
}

// Received returns the advice in a text of the HTTP API. The text stays whole if the phrases do not add up to it,
// as in the answer of an older node, which sends none.
func Received(text string, phrases []api.Phrase) Advice {
	if a := Advice(phrases); a.String() == text {
		return a
	}
	return Plain(text)
}

// Remedy returns the words of lockctl for a remedy, such as [api.RemedyBreak]. The console replaces all these words.
func Remedy(kind, words string) Advice { return Advice{{Text: words, Remedy: kind}} }

func runBreak(h api.Hold) Advice {
	return Remedy(api.RemedyBreak, "run "+BreakCommand(h.Fence, h.Lock))
}

func runBreakNow(h api.Hold) Advice { return Remedy(api.RemedyBreakNow, "run "+breakNowCommand(h)) }

func runForget(host string) Advice { return Remedy(api.RemedyForget, "run "+ForgetCommand(host)) }

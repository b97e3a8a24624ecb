package explain

import (
	"strings"
	"testing"

	"github.com/lockerd/lockerd/cluster/api"
)

func TestFairnessIsNamedOnlyIfItIsTheCauseOfAWait(t *testing.T) {
	for cause, change := range map[string]func(*api.Why){
		"fairness":      func(*api.Why) {},
		"a drain":       func(why *api.Why) { why.Waiters[0].Away = true },
		"stopped slots": func(why *api.Why) { why.Barred = []api.Barred{{Place: 1}} },
		"a cap":         func(why *api.Why) { why.AtCap, why.Waiters[0].Hindrance = []string{"ann"}, api.HindranceCap },
	} {
		why := api.Why{Lock: "gpu", Slots: 8, Portion: 4, Queue: 1, Waiters: []api.Waiter{{Owner: "h_1_ann", Place: 1, Deferred: true}}}
		change(&why)
		text := strings.Join(Lines(why, func(string) bool { return true }), "\n")
		if strings.Contains(text, "your request is deferred") != (cause == "fairness") || strings.Contains(text, "your place") {
			t.Errorf("a wait because of %s:\n%s", cause, text)
		}
	}
}

package access

import (
	"testing"

	"github.com/hashicorp/go-hclog"
)

func TestMayHideKnowsWhichListsTheRulesCanShorten(t *testing.T) {
	a, _ := newControl(t, Config{Rules: append([]Rule{{Prefix: "a/public/", List: []string{"*"}}}, teams...)}, hclog.NewNullLogger())
	for prefix, hides := range map[string]bool{"": true, "a": true, "a/": true, "a/open/x": true, "a/public/": false, "a/public/x": false, "ab": true, "z": true, "b/": false} {
		for who, want := range map[string]bool{"client bob 192.0.2.1": hides, "client ann 192.0.2.1": false, "admin root 192.0.2.1": false} {
			if got := a.MayHide(caller(who), prefix); got != want {
				t.Errorf("%s, prefix %q: got %v, want %v", who, prefix, got, want)
			}
		}
	}
}

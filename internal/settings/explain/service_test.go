package explain

import (
	"fmt"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/cluster/api"
)

func TestWhyAndExpectSayHowToEndAHoldThatWasCutShort(t *testing.T) {
	h := api.Hold{Lock: "web", Fence: 7, KeptBy: "sleep (8)", Standing: api.StandingCutShort, NeedsPerson: true}
	for _, text := range []string{fmt.Sprint(States(h)), NotRunning(h, "web")} {
		if !strings.Contains(text, "was cut short") || !strings.Contains(text, "lockctl break --fence 7 web") {
			t.Errorf("got %q, want the cause and the command that helps", text)
		}
	}
}

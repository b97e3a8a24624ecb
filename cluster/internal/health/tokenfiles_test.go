package health

import (
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
)

func TestTokenFilesEndWithoutSurprise(t *testing.T) {
	const day, now = 86400, 1_800_000_000
	for name, c := range map[string]struct {
		age, left      uint64
		used           bool
		keys           string
		severity, text string
	}{
		"far from its end":       {70 * day, 20 * day, true, "a", "", ""},
		"due":                    {80 * day, 10 * day, true, "a", api.Warning, "expire soon: ann (0000000000000007, until 2027-01-25"},
		"due, but unused":        {80 * day, 10 * day, false, "a", "", ""},
		"new, with a short life": {day, 7 * day, true, "a", "", ""},
		"made for one hour":      {3000, 600, true, "a", api.Notice, "expire soon"},
		"of the old key":         {day, 89 * day, false, "a b", api.Notice, "end with the old key: ann"},
		"of the new key":         {day, 89 * day, true, "b a", "", ""},
	} {
		f := Facts{Local: Local{Now: time.Unix(now, 0)}}
		f.TokenFiles = TokenFiles{Valid: []schema.ListToken{{ID: 7, Name: "ann", Key: "a", Issued: now - c.age, Expires: now + c.left}}, Keys: strings.Fields(c.keys)}
		if c.used {
			f.TokenFiles.Used = map[string]time.Time{"0000000000000007": f.Now}
		}
		var found findings
		f.checkTokenFiles(&found)
		if got := append(found, api.Problem{})[0]; got.Severity != c.severity || !strings.Contains(got.Text, c.text) {
			t.Errorf("%s: got %+v, want %s %q", name, found, c.severity, c.text)
		}
	}
}

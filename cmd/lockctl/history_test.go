package main

import (
	"encoding/csv"
	"encoding/json"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/settings/getopt"
)

func TestEveryFormatOfTheHistoryHasGapsAndKeepsTextAsText(t *testing.T) {
	printed := func(format func(*program, []api.Record, bool, bool), reason string) string {
		var out strings.Builder
		p := &program{out: &getopt.Output{Writer: &out}}
		format(p, []api.Record{{Kind: api.RecordHold, Reason: reason}}, true, false)
		format(p, []api.Record{{Kind: api.RecordGap, Ended: 1}}, false, false)
		format(p, nil, false, true)
		if text := out.String(); !strings.Contains(text, "gap") || strings.Contains(text, "\x1b") {
			t.Errorf("got %q, want a gap and no escape", text)
		}
		return out.String()
	}
	for reason, cell := range map[string]string{"=1+1": "'=1+1", "@x": "'@x", "a;-1": "a;'-1", `a-b,"c"`: `a-b,"c"`, "\x1b[2J": plain("\x1b[2J")} {
		printed((*program).historyTable, reason)
		var list []api.Record
		if err := json.Unmarshal([]byte(printed((*program).historyJSON, reason)), &list); err != nil || len(list) != 2 || list[0].Reason != reason {
			t.Errorf("JSON of %q: got %+v, %v", reason, list, err)
		}
		if rows, err := csv.NewReader(strings.NewReader(printed((*program).historyCSV, reason))).ReadAll(); err != nil || len(rows) != 3 || rows[1][10] != cell {
			t.Errorf("CSV of %q: got %q, %v", reason, rows, err)
		}
	}
}

package schema

import "testing"

func TestOlderNodesGetNoAddedBoot(t *testing.T) {
	c, err := ForFormat(Acquire{Process: Process{Boot: "b1" + ByName}}, FormatRuns)
	if err != nil || c.(Acquire).Process.Boot != "" {
		t.Errorf("got %+v, %v", c, err)
	}
}

package farm

import "testing"

func TestCutAndHealNeedAHost(t *testing.T) {
	n := &Node{Name: "n1"}
	if cut, heal := n.Cut(), n.Heal(); cut == nil || heal == nil {
		t.Errorf("Cut returned %v and Heal %v, want two errors", cut, heal)
	}
}

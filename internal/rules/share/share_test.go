package share

import (
	"fmt"
	"strings"
	"testing"
)

func flood(c *Counts, user string, bound int64) (n int64) {
	for ; c.Roomy(1, bound) || c.Fits(user, 1, bound); n++ {
		c.Add(user, 1)
	}
	return n
}

func TestEachFloodLeavesRoom(t *testing.T) {
	var c Counts
	for i, want := range []int64{768, 192, 48} {
		if got := flood(&c, fmt.Sprint("user", i), 1024); got != want {
			t.Errorf("flood %d got %d entries, want %d", i, got, want)
		}
	}
	if !c.Fits("bob", 1, 1024) || c.FitsReserve("user0", 1, 1024) || !c.FitsReserve("user2", 1, 1024) {
		t.Error("a new user and the last flood's reserve must fit, and nothing of the first flood")
	}
	if got := c.Refusal(Holds, "user0", "release some"); !strings.Contains(got, `"user0"`) {
		t.Errorf("the refusal does not name the user: %s", got)
	}
}

func TestWarningsBeginAtFourFifths(t *testing.T) {
	var one, many Counts
	one.Add("ann", 599)
	for i := range 799 {
		many.Add(fmt.Sprint(i), 1)
	}
	for _, c := range []*Counts{&one, &many} {
		before := c.Fill(Holds, 1000)
		c.Add("ann", 1)
		if after := c.Fill(Holds, 1000); before.Warns() || !after.Warns() || after.ShareIsNearlyFull() != (c == &one) {
			t.Errorf("got %+v, and then %+v", before, after)
		}
	}
}

func TestPrefix(t *testing.T) {
	for names, want := range map[string]string{
		"": "", "a b c d": "", "gpu0 gpu0": "gpu0", "import/11 report import/12 import/13": "import/",
	} {
		if got := Prefix(strings.Fields(names)); got != want {
			t.Errorf("%q: got %q, want %q", names, got, want)
		}
	}
}

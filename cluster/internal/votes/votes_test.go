package votes

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// changes returns all changes after a number of equal rounds. Each word of servers describes one server:
// v is a voter and l a learner, followed by its signs (a answered, u caught up, c connected, h heard),
// d if it is displaced, and x if it is leaving. A single letter is a server in good order.
func changes(p Plan, servers string, rounds int) string {
	p = observed(p, servers, rounds)
	var made []string
	for c := p.Next(); c.Action != None; c = p.Next() {
		made = append(made, []string{GiveVote: "give ", TakeVote: "take ", Remove: "remove "}[c.Action]+c.ID)
		p = p.After(c)
	}
	return strings.Join(made, ", ")
}

func observed(p Plan, servers string, rounds int) Plan {
	var list []Server
	for i, word := range strings.Fields(servers) {
		if len(word) == 1 {
			word += "auch"
		}
		has := func(sign string) bool { return strings.Contains(word, sign) }
		list = append(list, Server{
			ID: fmt.Sprint(i), Voter: has("v"), Leaving: has("x"),
			Answered: has("a"), CaughtUp: has("u"), Connected: has("c"), Heard: has("h"), Displaced: has("d"),
		})
	}
	for range rounds {
		p = p.Observe(list)
	}
	return p
}

func TestOnlyReplacedServersAreRemoved(t *testing.T) {
	for _, c := range []struct {
		servers string
		rounds  int
		want    string
	}{
		{"v v v-", 61, ""},
		{"v v v- lach", 61, ""},
		{"v v v- l", 60, ""},
		{"v v v- l", 61, "take 2, give 3, remove 2"},
		{"v v v- lauchx", 61, ""},
		{"v v v l", 5, ""},
		{"v v v l", 6, "give 3"},
		{"v v v- v", 1, "take 2"},
		{"v v v- vauchx", 61, ""},
		{"v v v- v- v", 61, "take 2, remove 2, take 3, remove 3"},
		{"v v vd", 60, ""},
		{"v v vd", 61, "remove 2"},
		{"v v vauchd", 61, ""},
		{"v v v l-", 60, ""},
		{"v v v l-", 61, "remove 3"},
		{"v v l-", 61, ""},
		{"v v ld", 61, "remove 2"},
		{"v v- vd l", 61, ""},
	} {
		got := changes(Plan{ReplaceAfter: time.Minute, Voters: 3}, c.servers, c.rounds)
		if got != c.want {
			t.Errorf("%s, after %d rounds: got %q, want %q", c.servers, c.rounds, got, c.want)
		}
	}
}

// An operator's script may add a server, wait for its vote, and only then remove the dead one.
func TestWithoutReplacementsEveryReadyLearnerVotes(t *testing.T) {
	for servers, want := range map[string]string{
		"v v v- l": "give 3", "v v v- l l": "give 3, give 4", "v v v- lach": "", "v v vd v l-": "",
	} {
		got := changes(Plan{Voters: 3}, servers, 100)
		if got != want {
			t.Errorf("%s: got %q, want %q", servers, got, want)
		}
	}
}

// An autoscaler may stop the next server as soon as the time is up.
func TestSlowGossipDelaysOnlyTheRemoval(t *testing.T) {
	p := observed(Plan{ReplaceAfter: time.Minute, Voters: 3}, "v v vh l", 30)
	for _, c := range []struct {
		servers string
		rounds  int
		want    string
	}{
		{"v v v- l", 30, ""},
		{"v v v- l", 31, "take 2, give 3"},
		{"v v v- l", 61, "take 2, give 3, remove 2"},
		{"v v vd", 30, ""},
		{"v v vd", 31, "remove 2"},
	} {
		got := changes(p, c.servers, c.rounds)
		if got != c.want {
			t.Errorf("%s, after %d more rounds: got %q, want %q", c.servers, c.rounds, got, c.want)
		}
	}
}

func TestOneSignOfLifeKeepsAServer(t *testing.T) {
	for _, servers := range []string{"v v va v", "v v vc v", "v v vh v", "v v vc l", "v v vh l", "v v v la", "v v v lc", "v v v lh"} {
		got := changes(Plan{ReplaceAfter: time.Minute, Voters: 3}, servers, 100)
		if got != "" {
			t.Errorf("%s: got %q, want no change", servers, got)
		}
	}
}

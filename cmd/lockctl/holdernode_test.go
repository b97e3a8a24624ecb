package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/cluster/api"
)

func TestCheckpointFindsTheNodeOfTheHolder(t *testing.T) {
	members := []api.Member{{Name: "one", Host: "w1"}, {Name: "two", Host: "w2.example.com"}}
	for want, holds := range map[string][]api.Hold{
		"one<nil>":          {{Host: "w1.example.com"}},
		"two<nil>":          {{Host: "w1", Reserved: true}, {Host: "w2"}},
		"not held":          nil,
		"already suspended": {{Host: "w1", Suspended: &api.Suspension{}}},
		"no node runs":      {{Host: "w2.example.org"}},
		"choose one":        {{Host: "w1"}, {Host: "w2"}},
	} {
		if got := fmt.Sprint(chooseNode(holds, members)); !strings.Contains(got, want) {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

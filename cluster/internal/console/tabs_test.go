package console_test

import (
	"regexp"
	"testing"
)

func TestEachPageHasItsTitleAndMarksItsTab(t *testing.T) {
	s := serve(t)
	marked := regexp.MustCompile(`aria-current="page">([^<]*)`)
	for _, c := range []struct{ path, title, tab string }{
		{"/", "Overview", "lockerd"},
		{"/console/search", "Locks", "Locks"},
		{"/console/search?q=a", "Search for a", "Locks"},
		{"/console/lock?name=%3Ca", "&lt;a - Locks", "Locks"},
		{pools, "Pools", "Pools"},
		{pools + "?pool=a", "a - Pools", "Pools"},
		{"/console/hosts", "Hosts", "Hosts"},
		{"/console/host?name=a", "a - Hosts", "Hosts"},
		{"/console/graph", "Who waits for whom", "Who waits for whom"},
	} {
		s.check(c.path, "", "<title>"+c.title+" - ")
		_, body := s.get(c.path, "")
		if got := marked.FindAllStringSubmatch(body, -1); len(got) != 1 || got[0][1] != c.tab {
			t.Errorf("%s marks %q, want %s", c.path, got, c.tab)
		}
	}
}

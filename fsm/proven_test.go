package fsm

import "testing"

func TestRequestKeepsWhetherItsUserWasProven(t *testing.T) {
	for _, proven := range []bool{true, false} {
		m := New()
		m.format = LatestFormat
		apply(m, Acquire{Owner: "bob", Locks: []string{"a"}})
		request := Acquire{Owner: "ann", ID: RequestID{1}, Locks: []string{"a"}, Block: true, Proven: proven}
		apply(m, request)
		request.Proven = !proven // the repeats come through another node
		apply(m, request)
		apply(m, Release{Owner: "bob", Locks: []string{"a"}})
		apply(m, request)
		holds, _ := m.ClaimsOfOwner("ann", request.Locks)
		if len(holds) != 1 || holds[0].Details().Proven != proven {
			t.Errorf("got the holds %+v; want one with Proven %v", holds, proven)
		}
	}
}

func TestFormat14DropsProven(t *testing.T) {
	c, err := ForFormat(Acquire{Locks: []string{"a"}, Proven: true}, 14)
	if err != nil || c.(Acquire).Proven {
		t.Errorf("got %+v, %v; want the request without Proven", c, err)
	}
}

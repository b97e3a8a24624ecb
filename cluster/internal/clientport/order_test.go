package clientport

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestLockWaitsForTheOneBeforeIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b batons
		b.pass(1)
		b.pass(1)
		time.AfterFunc(orderPatience/2, func() { b.pass(2) })
		for i, want := range []bool{true, true, false} {
			number := uint64(i + 1)
			got := b.await(t.Context(), number)
			if got != want {
				t.Errorf("number %d: got %v, want %v", number, got, want)
			}
		}
	})
}

func TestUnusedOrderNumbersAreBounded(t *testing.T) {
	var b batons
	for number := range uint64(3 * maxBatons) {
		b.pass(number)
	}
	if n := len(b.young) + len(b.old); n > 2*maxBatons {
		t.Errorf("the node remembers %d numbers", n)
	}
}

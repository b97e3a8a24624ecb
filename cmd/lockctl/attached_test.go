package main

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

// Without an order's number, lockctl cannot end the order. The user must learn that a freeze may remain.
func TestOrderWithoutNumberCausesWarning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		broken := make(chan order)
		close(broken)
		for name, orders := range map[string]chan order{"broken connection": broken, "silent node": make(chan order)} {
			p := new(program)
			p.timeout = time.Second
			if err := p.thawAfterFailure(t.Context(), &orderStream{orders: orders}, order{}); !errors.Is(err, errOrderMayExist) {
				t.Errorf("%s: got %v, want %q", name, err, errOrderMayExist)
			}
		}
	})
}

package main

import (
	"strings"
	"testing"
)

func TestPoolReportsDoNotMislead(t *testing.T) {
	for _, c := range []struct{ args, body, want string }{
		{"usage a", `{"lock":"a","holds":9,"slots":8,"peak":8}`, "peak    8 of 8, for"},
		{"usage a", `{"lock":"a","holds":9,"slots":4,"peak":8}`, "peak    8 (the count has been lowered since), for"},
		{"slots a:b 2", `{"lock":"a:b","stored":true}`, "store a count for each part"},
	} {
		code, out, errs := lockctl(t, serve(t, &fake{code: 200, body: c.body}), c.args)
		if code != 0 || !strings.Contains(out+errs, c.want) {
			t.Errorf("%s: got status %d and %q, want %q", c.args, code, out+errs, c.want)
		}
	}
}

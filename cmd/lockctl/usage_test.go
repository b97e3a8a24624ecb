package main

import (
	"strings"
	"testing"
)

func TestPoolReportsDoNotMislead(t *testing.T) {
	for _, c := range []struct{ args, body, want string }{
		{"usage a", `{"lock":"a","holds":9,"slots":8,"peak":8}`, "peak    8 of 8, for"},
		{"usage a", `{"lock":"a","holds":9,"slots":4,"peak":8}`, "peak    8 (the count has been lowered since), for"},
		{"usage a*", `[{"lock":"a1"},{"lock":"a2","until_unix_ms":4000,"missing_ms":2000,"in_use_ms":500}]`, "25.0 %"},
		{"usage --lock a*", `{"lock":"a*"}`, "a* from"},
		{"usage * --csv", `[{"lock":"=a"}]`, "missing_seconds\n'=a,"},
		{"usage a --csv", `{"lock":"a","slots":4,"until_unix_ms":1000,"in_use_ms":500,"held_ms":1500}`, ",4,50.0,1.500,"},
		{"usage a* --csv --since 2020-01-06", `[]`, "nothing was found from Mon 2020-01-06 00:00:00"},
		{"history --json --since 2020-01-06 --until 5pm", `{}`, "until Mon 2020-01-06 17:00:00"},
		{"slots -- a:b 2", `{"lock":"a:b","stored":true}`, "a:b: 0 of"},
	} {
		code, out, errs := lockctl(t, serve(t, &fake{code: 200, body: c.body}), c.args)
		if code != 0 || !strings.Contains(out+errs, c.want) {
			t.Errorf("%s: got status %d and %q, want %q", c.args, code, out+errs, c.want)
		}
	}
}

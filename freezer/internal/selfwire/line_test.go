package selfwire

import (
	"errors"
	"path/filepath"
	"strings"
	"testing"
)

func FuzzRequest(f *testing.F) {
	f.Add("ckpt 5 /a b")
	f.Add("ckpt exit 0 /x")
	f.Add("ckpt exit exit /x")
	f.Fuzz(func(t *testing.T, line string) {
		r, err := ParseRequest(line)
		if err == nil && r.Line() != line+"\n" {
			t.Errorf("%q, read and written again, is %q", line, r.Line())
		}
		if err == nil && (!filepath.IsAbs(r.Path) || len(r.Line()) > MaxLine) {
			t.Errorf("%q was accepted, but its path is relative, or the line is too long", line)
		}
	})
}

func FuzzAnswer(f *testing.F) {
	f.Add("running")
	f.Add("restored X")
	f.Add("failed 5 no disk")
	f.Fuzz(func(t *testing.T, line string) {
		o, err := parseAnswer(line)
		if o.Restored && (err != nil || o.Restart == "") {
			t.Errorf("%q: got %+v, error %v; want a word for a restarted program", line, o, err)
		}
		var e *Error
		if errors.As(err, &e) && strings.Count(Refusal(e.Errno, e), "\n") != 1 {
			t.Errorf("%q: got the refusal %q, want one line", line, Refusal(e.Errno, e))
		}
	})
}

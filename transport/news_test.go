package transport

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestNewsOnTheWire(t *testing.T) {
	for word, want := range map[string]News{"0": NewsNone, "1": NewsDoubts, "own\r": NewsOwn, "all": NewsNone} {
		var x Extras
		fault := x.take("news", []byte(word))
		if x.News != want || (fault != nil) != (word == "all") {
			t.Errorf("news %q: got %v, %v", word, x.News, fault)
		}
	}
	line := AppendAlive(nil, 1250*time.Millisecond)
	r, err := NewReplyReader(bytes.NewReader(line)).Next()
	if string(line) != "alive 1.25\n" || err != nil || r.Kind != ReplyAlive || r.Within != 1250*time.Millisecond {
		t.Errorf("%q: got %+v, %v", line, r, err)
	}
	_, err = NewReplyReader(strings.NewReader("alive soon\n")).Next()
	if !errors.Is(err, ErrReply) {
		t.Errorf("got %v, want %v", err, ErrReply)
	}
}

func TestProgressIsSentOnlyInProto2AndLastsForOneVerb(t *testing.T) {
	for _, proto := range []int{1, 2} {
		plain := Request{Verb: VerbLock, Proto: proto, User: "U", Locks: []string{"a"}}
		asking := plain
		asking.Progress = true
		wire := asking.Append(nil, false)
		if same := bytes.Equal(wire, plain.Append(nil, false)); same != (proto == 1) {
			t.Errorf("proto %d: sent %q", proto, wire)
		}
		read, err := requests(bytes.NewReader(plain.Append(wire, false)))
		if err != nil {
			t.Fatal(err)
		}
		var got []bool
		for _, q := range read {
			if q.Verb == VerbLock {
				got = append(got, q.Progress)
			}
		}
		if !slices.Equal(got, []bool{proto == 2, false}) {
			t.Errorf("proto %d: the two requests have Progress %v", proto, got)
		}
	}
}

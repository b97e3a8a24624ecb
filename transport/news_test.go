package transport

import (
	"bytes"
	"errors"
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

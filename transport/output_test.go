package transport

import (
	"bytes"
	"strings"
	"testing"
)

func FuzzOutputKeepsItsBytes(f *testing.F) {
	f.Add("/a b\n", "\x00\xff\r\n")
	f.Add("/a", "")
	f.Add("/a", strings.Repeat("x", MaxOutput+1))
	f.Fuzz(func(t *testing.T, path, tail string) {
		sent, got := Output{Path: path, Ended: true, Size: 7, Tail: tail}, Output{}
		refused := false
		for line := range bytes.Lines(sent.appendTo(nil)) {
			key, rest := word(bytes.TrimSuffix(line, []byte("\n")))
			fault := got.take(string(key), rest)
			refused = refused || fault != nil
		}
		if refused != (max(len(path), len(tail)) > MaxOutput) || !refused && got != sent {
			t.Errorf("got %+v, refused %v; want %+v", got, refused, sent)
		}
		_ = got.take("tail", []byte(tail))
	})
}

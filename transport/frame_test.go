package transport

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"testing"
)

func TestFrameRoundTrip(t *testing.T) {
	big := bytes.Repeat([]byte("lock"), 100_000)
	var b []byte
	b = AppendFrame(b, 1, nil)
	b = AppendFrame(b, 2, []byte("x"))
	b = AppendFrame(b, 255, big)
	r := bufio.NewReader(bytes.NewReader(b))
	var buf []byte
	for _, want := range []struct {
		kind    byte
		payload []byte
	}{{1, nil}, {2, []byte("x")}, {255, big}} {
		kind, payload, err := ReadFrame(r, buf, len(big))
		if err != nil || kind != want.kind || !bytes.Equal(payload, want.payload) {
			t.Fatalf("got kind %d, %d bytes, %v; want kind %d, %d bytes", kind, len(payload), err, want.kind, len(want.payload))
		}
		buf = payload
	}
	if _, _, err := ReadFrame(r, buf, 10); err != io.EOF {
		t.Fatalf("after the last frame: got error %v, want io.EOF", err)
	}
}

func TestInvalidFrameIsAnError(t *testing.T) {
	whole := AppendFrame(nil, 7, []byte("payload"))
	for n := 1; n < len(whole); n++ {
		_, _, err := ReadFrame(bufio.NewReader(bytes.NewReader(whole[:n])), nil, 100)
		if err != io.ErrUnexpectedEOF {
			t.Errorf("frame cut off after %d bytes: got error %v, want io.ErrUnexpectedEOF", n, err)
		}
	}
	if _, _, err := ReadFrame(bufio.NewReader(bytes.NewReader(whole)), nil, 6); !errors.Is(err, errFrameTooLarge) {
		t.Errorf("one byte over the limit: got error %v, want errFrameTooLarge", err)
	}
}

// ReadFrame allocates memory only as data arrives, not by the length in the header.
func TestLargeFrameLengthAllocatesNoMemory(t *testing.T) {
	header := []byte{0x3f, 0xff, 0xff, 0xff, 1, 'x'}
	_, buf, err := ReadFrame(bufio.NewReader(bytes.NewReader(header)), nil, 1<<30)
	if err != io.ErrUnexpectedEOF {
		t.Fatalf("got error %v, want io.ErrUnexpectedEOF", err)
	}
	if cap(buf) > 2*frameStep {
		t.Fatalf("got a buffer of %d bytes for 1 byte of data, want at most %d", cap(buf), 2*frameStep)
	}
}

func TestFrameReusesBuffer(t *testing.T) {
	b := AppendFrame(nil, 1, make([]byte, 1000))
	src := bytes.NewReader(b)
	r := bufio.NewReader(src)
	buf := make([]byte, 0, 1000)
	if n := testing.AllocsPerRun(100, func() {
		src.Reset(b)
		r.Reset(src)
		if _, _, err := ReadFrame(r, buf, 1000); err != nil {
			t.Fatal(err)
		}
	}); n != 0 {
		t.Fatalf("got %v allocations for each frame, want 0", n)
	}
}

func FuzzReadFrame(f *testing.F) {
	f.Add(AppendFrame(AppendFrame(nil, 1, []byte("abc")), 2, nil))
	f.Add([]byte{0xff, 0xff, 0xff, 0xff, 0})
	f.Fuzz(func(t *testing.T, in []byte) {
		const limit = 1 << 16
		r := bufio.NewReader(bytes.NewReader(in))
		var buf, rewritten []byte
		for {
			kind, payload, err := ReadFrame(r, buf, limit)
			if err != nil {
				break
			}
			if len(payload) > limit {
				t.Fatalf("got a payload of %d bytes, want at most %d", len(payload), limit)
			}
			rewritten = AppendFrame(rewritten, kind, payload)
			buf = payload
		}
		if !bytes.HasPrefix(in, rewritten) {
			t.Fatalf("the frames read, written again, are %x; want a prefix of the input %x", rewritten, in)
		}
	})
}

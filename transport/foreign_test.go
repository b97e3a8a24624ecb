package transport

import (
	"errors"
	"io"
	"reflect"
	"strings"
	"testing"
	"testing/iotest"
)

// Reader recognises a request of another protocol before it returns any verb of it. It does not
// matter whether empty lines come first, or how the input is split into reads.
func TestOtherProtocolsAreRecognised(t *testing.T) {
	body := "Accept: */*\r\n\r\nuser x\nlocks a\nBREAK_LOCK\nLOCK\n"
	for in, want := range map[string]string{
		"POST / HTTP/1.1\r\n":                            "HTTP/1.1",
		"post /user%20x http/1.0\n":                      "HTTP/1.1",
		"\r\n\n \r\nPUT /?a b HTTP/2.0 \r\n":             "HTTP/1.1",
		"LOCK / HTTP/1.1\r\n":                            "HTTP/1.1",
		"BREAK_LOCK http://h:1751/ HTTP/1.1\r\n":         "HTTP/1.1",
		"locks / HTTP/1.1\r\nhost:h:1751\r\n":            "HTTP/1.1",
		"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n":               "HTTP/1.1",
		"GET /\r\n":                                      "HTTP/1.1",
		"OPTIONS / RTSP/1.0\r\n":                         "RTSP/1.0",
		"OPTIONS sip:nm SIP/2.0\r\n":                     "SIP/2.0",
		"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03\n": "TLS",
		"\x00\x01\x00\x08!\x12\xa4B\n":                   "", // STUN
	} {
		for _, src := range []io.Reader{strings.NewReader(in + body), iotest.OneByteReader(strings.NewReader(in + body))} {
			got, err := requests(src)
			var f *Foreign
			if !errors.As(err, &f) || f.Protocol != want || len(got) > 0 {
				t.Errorf("%q: got requests %v, error %v; want no requests, and the protocol %q", in, got, err, want)
			}
		}
	}
}

// Locks, users and hosts may have names that look like parts of an HTTP request.
func TestNamesMayLookLikeHTTP(t *testing.T) {
	in := "user HTTP/1.1\nlocks / HTTP/1.1\nhostname GET\nSTATUS\nlock Host: HTTP/1.0\nSTATUS\n"
	got, err := requests(strings.NewReader(in))
	if err != nil || len(got) != 2 || got[0].User != "HTTP/1.1" ||
		!reflect.DeepEqual(got[0].Locks, []string{"/", "HTTP/1.1"}) || !reflect.DeepEqual(got[1].Locks, []string{"Host:", "HTTP/1.0"}) {
		t.Errorf("got %+v, %v; want two requests with the names as sent", got, err)
	}
}

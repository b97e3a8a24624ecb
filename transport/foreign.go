package transport

import (
	"bytes"
	"fmt"
)

// Foreign is the error that a [Reader] returns if its client uses another protocol. A web page can
// make a browser send requests to any port, and can put lines of our protocol into their body. So
// after the first line of another protocol, the Reader accepts nothing more.
type Foreign struct {
	Protocol string // HTTP/1.1, RTSP/1.0, SIP/2.0, TLS, or "" for binary data of any kind
}

func (f *Foreign) Error() string {
	if f.Protocol == "" {
		return "the client sends binary data"
	}
	return "the client speaks " + f.Protocol
}

// Answer returns an error message in the client's own protocol. The message contains the given
// text if the protocol allows that. The result is empty if the protocol is not known.
func (f *Foreign) Answer(text string) []byte {
	switch f.Protocol {
	case "":
		return nil
	case "TLS":
		// This is a fatal alert, handshake_failure, in a record of version 1.0. Every client
		// can read such a record before both sides agree on a version (RFC 8446, sections 5.1
		// and 6).
		return []byte{21, 3, 1, 0, 2, 2, 40}
	}
	return fmt.Appendf(nil, "%s 400 Bad Request\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Length: %d\r\nConnection: close\r\n\r\n%s\n",
		f.Protocol, len(text)+1, text)
}

// FirstOfTLS is the first byte of every TLS connection (RFC 8446, section 5.1).
const FirstOfTLS = 22

// foreignStart recognises other protocols by the first byte of a connection. The lines of our
// clients begin with a letter. TLS, STUN and most probes of port scanners begin with a control
// byte. (A web page can send STUN over TCP through WebRTC.)
func foreignStart(first byte) *Foreign {
	switch {
	case first == FirstOfTLS:
		return &Foreign{Protocol: "TLS"}
	case first < ' ' && !isSpace(first):
		return &Foreign{}
	}
	return nil
}

// foreignLine recognises a line of an HTTP, RTSP or SIP request. Such a line begins with GET, ends
// with a version such as HTTP/1.1, or is a Host header, which browsers always send. A line of our
// protocol that sets user, lock, locks or boot may end with such a version, because a lock or a user
// may be called "HTTP/1.1".
func foreignLine(line []byte) *Foreign {
	const lower = 'a' - 'A'
	if len(line) > 0 && line[0]|lower == 'g' || len(line) >= 5 && line[4] == ':' { // rules out most lines cheaply
		key, _ := word(line)
		if bytes.EqualFold(key, []byte("get")) || len(line) >= 5 && bytes.EqualFold(line[:5], []byte("host:")) {
			return &Foreign{Protocol: "HTTP/1.1"} // in HTTP/0.9, a GET line has no version
		}
	}
	n := len(line)
	for n > 0 && (line[n-1] == ' ' || line[n-1] == '\t' || line[n-1] == '\r') {
		n--
	}
	if n < 4 || line[n-2] != '.' || line[n-4] != '/' {
		return nil
	}
	key, rest := word(line[:n])
	switch string(key) {
	case "user", "locks", "lock", "boot", "processes", "instance":
		return nil
	}
	switch name := rest[bytes.LastIndexAny(rest, " \t")+1:]; string(bytes.ToUpper(name[:max(len(name)-4, 0)])) {
	case "HTTP":
		return &Foreign{Protocol: "HTTP/1.1"}
	case "RTSP":
		return &Foreign{Protocol: "RTSP/1.0"}
	case "SIP":
		return &Foreign{Protocol: "SIP/2.0"}
	}
	return nil
}

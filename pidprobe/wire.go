package pidprobe

import (
	"bytes"
	"strconv"
)

// The pidstat protocol is a datagram of text each way:
//
//	PIDR PID [HOST [FLAGS]]      question
//	EXIS PID 1 HOST              it exists
//	EXIS PID 0 HOST              it does not
//	UNKN PID na HOST             the host cannot tell
//
// HOST comes back as it was sent. If it is missing or 0, the answer has the server's own host
// name. Other requests get no answer.
//
// We add an extension that other implementations ignore. The flag with the value 8 asks for a
// notice when the process ends. BIRTH distinguishes processes with the same pid (see birth.go). In a
// question, BIRTH comes after FLAGS, where words have no meaning for other implementations. In these
// datagrams of the extension, FLAGS is 10, which is 8 plus IfDead:
//
//	PIDR PID HOST 10             question
//	EXIS PID 1 HOST BIRTH        it exists, and the server will send a notice when it ends
//	UNKN PID na HOST             the notice, which means: ask again
//	PIDR PID HOST 10 BIRTH       question about the process with this birth
//	EXIS PID 0 HOST              the process with that birth has ended
//
// An answer without BIRTH is an ordinary answer: the server sends it only if the other bits of
// FLAGS ask for it, and no notice will follow.

// Flags say which answers the client wants. Servers of IPC::Locker before 1.480 ignore them
// and send every answer.
type Flags uint8

const (
	IfAlive Flags = 1 << iota
	IfDead
	IfUnknown

	AllAnswers = IfAlive | IfDead | IfUnknown

	// wantNotice asks for a notice when the process ends. A server that will send the notice
	// includes the process's birth in its answer. A client must set another flag too. Otherwise
	// a server that does not know wantNotice would send no answer at all.
	wantNotice Flags = 8
)

const (
	// maxDatagram is the longest question, in bytes. No client sends a longer one. The server
	// ignores longer datagrams.
	maxDatagram = 512
	// maxHost is the longest host name, in bytes. DNS and the kernel do not allow longer ones.
	maxHost = 255
	// maxReply is the length of the longest answer, in bytes.
	maxReply = len("UNKN ") + 10 + len(" na ") + maxHost + len(" ") + maxBirth
)

// question is a parsed question datagram. Its slices are parts of the datagram.
type question struct {
	number []byte // the pid as sent: the answer repeats leading zeros
	pid    int32
	host   []byte // if it is empty, the answer has the server's own name
	want   Flags
	birth  []byte // identifies the process, if the client already knows its birth
}

// parseQuestion reads the first line of a datagram. ok is false if the datagram gets no
// answer, for example because of a bad pid.
func parseQuestion(b []byte) (q question, ok bool) {
	if i := bytes.IndexByte(b, '\n'); i >= 0 {
		b = b[:i]
	}
	// A datagram that starts with a blank is not a question.
	rest, ok := bytes.CutPrefix(b, []byte("PIDR"))
	if !ok || len(rest) == 0 || !isBlank(rest[0]) {
		return question{}, false
	}
	var host, flags []byte
	q.number, rest = cutWord(rest)
	host, rest = cutWord(rest)
	flags, rest = cutWord(rest)
	q.pid, ok = parsePIDWord(q.number)
	if !ok || len(host) > maxHost {
		return question{}, false
	}
	if len(host) != 1 || host[0] != '0' {
		q.host = host
	}
	q.want = parseFlags(flags)
	if q.want&wantNotice != 0 {
		q.birth, _ = cutWord(rest)
	}
	return q, true
}

// parseFlags reads FLAGS as Perl converts a string to a number. If the word is missing or is 0,
// the default applies: IfAlive and IfDead. A word without a leading number, such as x, sets no
// flag at all, so the question gets no answer.
func parseFlags(b []byte) Flags {
	if len(b) == 0 || len(b) == 1 && b[0] == '0' {
		return IfAlive | IfDead
	}
	var f uint8
	for _, c := range b {
		if c < '0' || c > '9' {
			break
		}
		f = f*10 + c - '0' // overflow is harmless: the low bits stay right
	}
	return Flags(f) & (AllAnswers | wantNotice)
}

// parsePIDWord reads a pid of at most ten digits.
func parsePIDWord(b []byte) (int32, bool) {
	if len(b) == 0 || len(b) > 10 {
		return 0, false
	}
	var n int64
	for _, c := range b {
		if c < '0' || c > '9' {
			return 0, false
		}
		n = n*10 + int64(c-'0')
	}
	return int32(n), 1 <= n && n <= 1<<31-1
}

// wants reports whether the client wants an answer with this verdict.
func (f Flags) wants(v Verdict) bool {
	switch v {
	case Alive:
		return f&IfAlive != 0
	case Dead:
		return f&IfDead != 0
	}
	return f&IfUnknown != 0
}

// appendQuestion writes a question; birth may be empty.
func appendQuestion(b []byte, pid int32, host string, want Flags, birth []byte) []byte {
	b = append(b, "PIDR "...)
	b = strconv.AppendInt(b, int64(pid), 10)
	b = append(b, ' ')
	b = append(b, host...)
	b = append(b, ' ')
	b = strconv.AppendUint(b, uint64(want), 10)
	if len(birth) > 0 {
		b = append(b, ' ')
		b = append(b, birth...)
	}
	return append(b, '\n')
}

// appendAnswer writes an answer. birth is empty unless the process is alive and a notice will
// follow.
func appendAnswer(b, number []byte, v Verdict, host []byte, birth string) []byte {
	if v == Unknown {
		b = append(b, "UNKN "...)
	} else {
		b = append(b, "EXIS "...)
	}
	b = append(b, number...)
	switch v {
	case Alive:
		b = append(b, " 1 "...)
	case Dead:
		b = append(b, " 0 "...)
	default:
		b = append(b, " na "...)
	}
	b = append(b, host...)
	if birth != "" {
		b = append(b, ' ')
		b = append(b, birth...)
	}
	return b
}

// answer is a parsed answer datagram. Its slices are parts of the datagram.
type answer struct {
	pid     int32
	verdict Verdict
	host    []byte
	birth   []byte // only if a notice will follow when the process ends
}

func parseAnswer(b []byte) (a answer, ok bool) {
	kind, rest := cutWord(b)
	num, rest := cutWord(rest)
	word, rest := cutWord(rest)
	a.host, rest = cutWord(rest)
	a.pid, ok = parsePIDWord(num)
	if !ok || len(a.host) == 0 {
		return answer{}, false
	}
	switch {
	case string(kind) == "UNKN":
		return a, true
	case string(kind) != "EXIS":
	case string(word) == "1":
		a.verdict = Alive
		if birth, _ := cutWord(rest); len(birth) <= maxBirth {
			a.birth = birth
		}
		return a, true
	case string(word) == "0":
		a.verdict = Dead
		return a, true
	}
	return answer{}, false
}

// isBlank reports whether c is white space, like Perl's \s.
func isBlank(c byte) bool { return c == ' ' || '\t' <= c && c <= '\r' }

// cutWord splits off the first word of b, and drops the blanks before this word.
func cutWord(b []byte) (word, rest []byte) {
	i := 0
	for i < len(b) && isBlank(b[i]) {
		i++
	}
	j := i
	for j < len(b) && !isBlank(b[j]) {
		j++
	}
	return b[i:j], b[j:]
}

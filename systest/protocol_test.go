package systest

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/systest/farm"
	"github.com/lockerd/lockerd/transport"
)

const protocolPage = "../docs/develop/protocol.md"

var (
	transcriptLine = regexp.MustCompile(`^    ([a-z]?)([<>])(?: (.*))?$`)
	placeholder    = regexp.MustCompile(`\$[A-Z]+|\.\.\.`)
)

// transcriptStep is one line of a transcript.
type transcriptStep struct {
	line int // line number in the page
	conn string
	sent bool
	text string
}

// TestTranscriptsInDocsMatchARealNode replays the transcripts of docs/develop/protocol.md. A transcript
// is a block of lines that are indented by four blanks:
//
//	> TEXT       the client sends a line
//	< TEXT       the client gets this line next; blanks at its end do not count
//	<            the client gets an empty line
//	< (closed)   the server closes the connection
//	b> TEXT      the same on another connection; any small letter names one
//
// In a line that the client gets, "..." matches any text. $NAME (capital letters) matches one
// word at its first use, and stands for that word in the rest of the transcript. $PID and $HOST
// are set from the start: they name a living process on the node's host.
//
// All transcripts use one node. At the end of a transcript, no LOCK may wait, and no connection
// may have unread lines. The test then breaks the locks that are still held.
func TestTranscriptsInDocsMatchARealNode(t *testing.T) {
	t.Parallel()
	// The node tries to reach the hosts that transcripts name, so it gets a network of its own.
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	testenv.StartLoopback(t)
	n := start(t, farm.Options{}).Nodes[0]
	for _, steps := range pageTranscripts(t) {
		words := map[string]string{"$PID": strconv.Itoa(os.Getpid()), "$HOST": n.Hostname()}
		conns := make(map[string]*wire)
		for _, s := range steps {
			if conns[s.conn] == nil {
				conns[s.conn] = connect(t, n.Client())
			}
			if err := s.play(conns[s.conn], words); err != nil {
				t.Fatalf("%s:%d: %v", protocolPage, s.line, err)
			}
			if s.text == "(closed)" {
				delete(conns, s.conn)
			}
		}
		for _, name := range slices.Sorted(maps.Keys(conns)) {
			must(t, conns[name].send("EOF\n"))
			if err := wantClosed(conns[name]); err != nil {
				t.Fatalf("%s:%d: after this transcript, on connection %q: %v", protocolPage, steps[0].line, name, err)
			}
		}
		breakAllLocks(t, n)
	}
}

func TestEveryVerbHasATranscriptInDocs(t *testing.T) {
	sent, got := make(map[string]bool), make(map[string]bool)
	for _, s := range slices.Concat(pageTranscripts(t)...) {
		word, _, _ := strings.Cut(s.text, " ")
		if s.sent {
			sent[word] = true
		} else {
			got[word] = true
		}
	}
	// The verbs have consecutive numbers. For a number beyond the last verb, String returns "verb N".
	for v := transport.VerbNone + 1; !strings.HasPrefix(v.String(), "verb "); v++ {
		if !sent[v.String()] {
			t.Errorf("%s has no transcript that sends %v", protocolPage, v)
		}
	}
	if !got["lost"] {
		t.Errorf("%s has no transcript with the line lost", protocolPage)
	}
}

// pageTranscripts reads the transcripts of the page. Every indented line must be a step, so
// that a typing error cannot hide a part of a transcript.
func pageTranscripts(t *testing.T) (all [][]transcriptStep) {
	t.Helper()
	text, err := os.ReadFile(protocolPage)
	must(t, err)
	var steps []transcriptStep
	for i, line := range strings.Split(string(text)+"\n", "\n") {
		switch m := transcriptLine.FindStringSubmatch(line); {
		case m != nil:
			steps = append(steps, transcriptStep{line: i + 1, conn: m[1], sent: m[2] == ">", text: m[3]})
		case strings.HasPrefix(line, "    "):
			t.Fatalf("%s:%d: %q is indented, but is not a line of a transcript", protocolPage, i+1, line)
		case steps != nil:
			all, steps = append(all, steps), nil
		}
	}
	return all
}

// play sends or checks one line. It adds the values of new placeholders to words.
func (s transcriptStep) play(w *wire, words map[string]string) error {
	text := placeholder.ReplaceAllStringFunc(s.text, func(p string) string {
		if word, ok := words[p]; ok {
			return word
		}
		return p
	})
	open := placeholder.FindAllString(text, -1)
	switch {
	case s.sent && len(open) > 0:
		return fmt.Errorf("%s has no value yet", open[0])
	case s.sent:
		return w.send("%s\n", text)
	case text == "(closed)":
		return wantClosed(w)
	}
	pattern := "^"
	for i, literal := range placeholder.Split(text, -1) {
		pattern += regexp.QuoteMeta(literal)
		switch {
		case i == len(open):
		case open[i] == "...":
			pattern += "(.*)"
		default:
			pattern += `(\S+?)`
		}
	}
	got, err := w.lines(1, grantTime)
	if err != nil {
		return fmt.Errorf("want %q: %w", text, err)
	}
	m := regexp.MustCompile(pattern + " *$").FindStringSubmatch(got[0])
	if m == nil {
		return fmt.Errorf("got %q, want %q", got[0], text)
	}
	for i, name := range open {
		if name != "..." {
			words[name] = m[i+1]
		}
	}
	return nil
}

// wantClosed returns an error unless the server closes the connection without another byte.
func wantClosed(w *wire) error {
	if err := w.SetReadDeadline(time.Now().Add(grantTime)); err != nil {
		return err
	}
	rest, err := io.ReadAll(w.r)
	if len(rest) > 0 || err != nil && !errors.Is(err, syscall.ECONNRESET) {
		return fmt.Errorf("got %q, %v; want the end of the connection", rest, err)
	}
	return nil
}

func breakAllLocks(t *testing.T, n *farm.Node) {
	t.Helper()
	list, err := ask(n.Client(), "LOCK_LIST", grantTime)
	must(t, err)
	for line := range strings.Lines(list) {
		if f := strings.Fields(line); len(f) == 3 && f[0] == "lock" {
			_, err := ask(n.Client(), "user test\nlocks "+f[1]+"\nBREAK_LOCK", grantTime)
			must(t, err)
		}
	}
}

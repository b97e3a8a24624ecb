package gossip

import (
	"bytes"
	"io"
	"regexp"
	"slices"
	"sync"

	"github.com/hashicorp/go-hclog"
)

// memberlistLog receives memberlist's log lines, and lowers routine ones to debug level.
type memberlistLog struct {
	out     io.Writer
	debug   hclog.Logger
	refused func(from, why string) // nil for a node without keys

	unresolved sync.Map // its keys are the join addresses that the log has reported as unresolved
}

// routineLines are substrings of the lines that memberlist repeats while a node does not answer.
var routineLines = []string{
	"Suspect ", "Marking ", "Refuting ", "Failed UDP ping", "Failed fallback", "Got ping for unexpected", "Push/Pull with", "Was able to connect",
	"Conflicting address", // see conflict.go
}

// unresolved matches the line that memberlist logs at each attempt to join a name that does not
// resolve.
var unresolved = regexp.MustCompile(`memberlist: failed to resolve (\S+)`)

// undecrypted matches the lines that memberlist logs when it cannot decrypt a packet or a
// connection. memberlist reports these failures only in its log (ingestPacket and handleConn in
// its net.go).
var undecrypted = regexp.MustCompile(`memberlist: (?:Decrypt packet failed|failed to receive): (.*(?:crypt|too small).*) from=(\S+)`)

// Write implements io.Writer. Each call is a line.
func (l *memberlistLog) Write(line []byte) (int, error) {
	if m := undecrypted.FindSubmatch(line); m != nil && l.refused != nil {
		l.refused(string(m[2]), string(m[1]))
		return len(line), nil
	}
	if l.isRoutine(line) {
		l.debug.Debug(string(bytes.TrimSpace(line)))
		return len(line), nil
	}
	return l.out.Write(line)
}

// isRoutine reports whether a line belongs at debug level. The first line about each unresolved
// join address is not routine. It may be the only sign of a wrong name, because keepJoined logs no
// warning as long as another address answers.
func (l *memberlistLog) isRoutine(line []byte) bool {
	if m := unresolved.FindSubmatch(line); m != nil {
		_, reported := l.unresolved.LoadOrStore(string(m[1]), true)
		return reported
	}
	return slices.ContainsFunc(routineLines, func(part string) bool { return bytes.Contains(line, []byte(part)) })
}

// logGone logs that a node has left or no longer answers. memberlist does not tell which, because it
// never sets Node.State: its type nodeState (state.go) has a field State that shadows that one.
func (g *Gossip) logGone(m Member) {
	g.log.Warn("node has stopped, or does not answer any more", "name", m.Name, "host", m.Host, "addr", m.Addr)
}

// logBack logs that a lost node answers again.
func (g *Gossip) logBack(m Member) {
	if g.logsAbout(m) {
		g.log.Info("node answers again", "name", m.Name, "host", m.Host, "addr", m.Addr)
	}
}

// logsAbout reports whether this node logs that m was lost or is back. If this node is an agent, it
// logs only about servers.
func (g *Gossip) logsAbout(m Member) bool {
	return m.Name != "" && m.ID != g.ID && !(m.Agent && g.Agent)
}

// logKey identifies a node across its restarts. An agent gets a new id at each start, so its key
// is its name.
func logKey(m Member) string {
	if m.Agent {
		return "agent " + m.Name
	}
	return m.ID
}

// hasRestarted reports whether an agent has already joined again with a new id. The caller holds
// g.mu, and has removed the old member.
func (g *Gossip) hasRestarted(old Member) bool {
	for _, m := range g.members {
		if old.Agent && m.Agent && m.Name == old.Name && m.Host == old.Host {
			return true
		}
	}
	return false
}

package access

import (
	"net"
	"strings"
)

// agentLimit is in each refusal for Config.LimitAgents. A refusal reaches the agent as mere text, so agents of
// other releases look for these words.
const agentLimit = "the servers run with --limit-agents"

// RefuseAgent logs and returns the refusal of an action that Config.LimitAgents keeps from the agent at conn.
func (a *Control) RefuseAgent(conn net.Conn, action string) error {
	return a.Refuse(CallerOf(conn), WrongRole, action,
		"an agent cannot %s, because %s: run lockctl as root on a server, or ask a server with a token of the role admin (lockctl --token-file FILE)", action, agentLimit)
}

// IsAgentLimit reports whether err carries the text of [Control.RefuseAgent].
func IsAgentLimit(err error) bool { return err != nil && strings.Contains(err.Error(), agentLimit) }

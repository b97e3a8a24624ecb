package raftnet

import (
	"github.com/hashicorp/go-hclog"
)

// While a node cannot be reached, Raft logs several lines a second about it. Logger
// lowers these lines to the debug level. The node logs one line of its own when the connection is
// lost, and one when the other node is back.

// aboutPeers lists Raft's messages about nodes that it cannot reach, or can reach again.
var aboutPeers = map[string]bool{
	"failed to heartbeat to":            true,
	"failed to appendEntries to":        true,
	"failed to send snapshot to":        true,
	"failed to decode incoming command": true, // its connection has ended
	"failed to contact":                 true,
}

// Logger is Raft's logger. It logs the messages in aboutPeers at the debug level.
type Logger struct{ hclog.Logger }

// Error implements hclog.Logger.
func (l Logger) Error(msg string, args ...any) { l.logAt(hclog.Error, msg, args) }

// Warn implements hclog.Logger.
func (l Logger) Warn(msg string, args ...any) { l.logAt(hclog.Warn, msg, args) }

// Info implements hclog.Logger.
func (l Logger) Info(msg string, args ...any) { l.logAt(hclog.Info, msg, args) }

func (l Logger) logAt(level hclog.Level, msg string, args []any) {
	if aboutPeers[msg] {
		level = hclog.Debug
	}
	l.Log(level, msg, args...)
}

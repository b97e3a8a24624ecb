package clientport

import "github.com/lockerd/lockerd/fsm/schema"

// Usage describes the limit on clients that is nearer: the one on open files, or Config.MaxClients.
func (s *Server) Usage() schema.Usage {
	s.mu.Lock()
	defer s.mu.Unlock()
	if int64(s.files)*int64(s.cfg.MaxClients) > int64(len(s.sessions))*int64(s.maxFiles) {
		return schema.Usage{What: "client connections", Used: s.files, Max: s.maxFiles, Remedy: "raise lockerd's limit on open files (LimitNOFILE=), or run agents"}
	}
	return schema.Usage{What: "clients", Used: len(s.sessions), Max: s.cfg.MaxClients, Remedy: "spread the clients over more agents"}
}

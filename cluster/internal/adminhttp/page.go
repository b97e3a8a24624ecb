package adminhttp

import (
	"context"
	"net"
	"net/http"
)

// attachConsole makes the server the owner of the console's recorder. The recorder starts with
// the server's first listener, because the caller of [New] may set fields until then.
func (p *webPort) attachConsole(s *http.Server) *http.Server {
	base := s.BaseContext
	s.BaseContext = func(ln net.Listener) context.Context {
		p.console.Attach(s)
		return base(ln)
	}
	return s
}

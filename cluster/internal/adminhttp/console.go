package adminhttp

import (
	"context"
	"net"
	"net/http"
)

// attachConsole makes the server start and stop the console's recorder, the goroutine that follows
// the table's events. The recorder starts only when the server begins to serve its first listener,
// because the caller of [New] may change the server's fields until then.
func (p *webPort) attachConsole(s *http.Server) *http.Server {
	base := s.BaseContext
	s.BaseContext = func(ln net.Listener) context.Context {
		p.console.Attach(s)
		return base(ln)
	}
	return s
}

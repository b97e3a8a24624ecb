package logpipe

import (
	"io"
	"net"
)

// Await waits like [Address.Flush], but for any time: a file server that hangs has lost nothing yet. Call
// Flush afterwards for the result.
func (a Address) Await() {
	if a == "" {
		return
	}
	c, err := net.Dial("unix", string(a))
	if err != nil {
		return
	}
	defer c.Close()
	_, _ = io.Copy(io.Discard, io.LimitReader(c, maxAnswer))
}

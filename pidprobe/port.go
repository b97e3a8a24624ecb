package pidprobe

import (
	"context"
	"fmt"
	"strconv"

	"github.com/lockerd/lockerd/internal/host/services"
)

// DefaultPort is the port of pidstatd if /etc/services has none.
const DefaultPort = 1752

// serviceName is the name of pidstatd in /etc/services.
const serviceName = "pidstatd"

// Port parses a port: a number, or the name of a UDP service (services(5)). An empty text means
// the service pidstatd, or DefaultPort if services(5) does not have it.
func Port(ctx context.Context, text string) (uint16, error) {
	name := text
	if name == "" {
		name = serviceName
	}
	if n, err := strconv.ParseUint(name, 10, 64); err == nil {
		if n < 1 || n > 65535 {
			return 0, fmt.Errorf("port %s: numbers go from 1 to 65535", text)
		}
		return uint16(n), nil
	}
	switch n := services.Port(ctx, "udp", name); {
	case n > 0:
		return n, nil
	case text == "":
		return DefaultPort, nil
	case ctx.Err() != nil:
		return 0, ctx.Err()
	}
	return 0, fmt.Errorf("port %q is neither a number nor a UDP service of /etc/services", text)
}

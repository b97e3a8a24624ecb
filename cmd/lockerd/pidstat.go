package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"syscall"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/rules/ident"
	"github.com/lockerd/lockerd/pidprobe"
)

// pidstatPort returns the UDP port of pidstat. The node answers questions on this port, and
// asks other hosts on the same port number. 0 means that the node does neither. Without
// --pidstat-port, the result is the default port of pidstatd.
func (o *options) pidstatPort(ctx context.Context) (uint16, error) {
	if o.pidstat == "0" || o.pidstat == off {
		return 0, nil
	}
	port, err := pidprobe.Port(ctx, o.pidstat)
	if err != nil {
		return 0, usagef("%s: %w, or 0 to turn pidstat off", o.set["pidstat-port"], err)
	}
	return port, nil
}

// listenPidstat opens the port on which the node answers pidstat's questions. If --pidstat-port
// is not given and the port cannot be opened, most likely a pidstatd uses the port. listenPidstat
// then only warns, and returns nil. The argument "here" is the result of pidprobe.Here.
//
// In a container, listenPidstat opens the port only if the option is given. A container may share the
// IP address of its host while it has its own pid namespace. If the node answered there, it would
// report live processes of the host as dead.
func (o *options) listenPidstat(ctx context.Context, port uint16, here string, log hclog.Logger) (*net.UDPConn, error) {
	given := o.set["pidstat-port"]
	if given == "" && !ident.ParseBoot(here).OnHost() {
		log.Warn("this node does not answer pidstat's questions, because it may run in a container, where process ids differ from those of the host; if they are the same, give --pidstat-port")
		return nil, nil
	}
	conn, err := pidprobe.Listen(ctx, o.host, port)
	switch {
	case err == nil:
		return conn, nil
	case given == "" && errors.Is(err, syscall.EADDRINUSE):
		log.Warn("the pidstat port is in use; assuming that a pidstatd serves it", "error", err)
		return nil, nil
	case given == "":
		log.Warn("this node does not answer pidstat's questions, because it cannot open the port: give another --pidstat-port, or 0 to turn this off", "error", err)
		return nil, nil
	case errors.Is(err, syscall.EADDRINUSE):
		advice := fmt.Sprintf("leave %s out, or give another port", given)
		if usual, _ := pidprobe.Port(ctx, ""); port != usual {
			// This site uses an unusual port. Without the option, the node would ask other hosts on the
			// default port. So advise the user to change the default too, which comes from /etc/services.
			advice = fmt.Sprintf("make %d/udp the port of pidstatd in /etc/services, and leave %s out", port, given)
		}
		return nil, fmt.Errorf("%w (does a pidstatd or another lockerd run here? It already answers for this host: %s)", err, advice)
	}
	return nil, fmt.Errorf("%w (set by %s; 0 turns pidstat off)", err, given)
}

// pidstatRate is the largest number of questions that a node answers in one second. At most half
// of them may come from one host. At this rate, answering takes up to half of one processor. A
// client that gets no answer asks again.
const pidstatRate = 100_000

// servePidstat answers questions on conn until stop is called. If conn is nil, it does
// nothing. If it fails, the node keeps running, because locks do not depend on it.
func servePidstat(conn *net.UDPConn, log hclog.Logger) (stop func()) {
	if conn == nil {
		return func() {}
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		s, err := pidprobe.NewServer(conn, pidprobe.ServerConfig{Name: locker.FQDN(), Rate: pidstatRate, SourceRate: pidstatRate / 2})
		if err == nil {
			err = s.Serve(ctx)
		}
		if err != nil {
			log.Error("cannot answer pidstat's questions any more: restart the node", "error", err)
		}
	}()
	return func() {
		cancel()
		<-done
	}
}

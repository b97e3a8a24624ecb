package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/rules/ident"
	"github.com/lockerd/lockerd/internal/settings/clientconfig"
	"github.com/lockerd/lockerd/pidprobe"
)

// clusterPatience is how long the cluster has to say that it knows a host which the name service does not.
const clusterPatience = 5 * time.Second

// remoteSource is the deathSource for a process of another host.
type remoteSource struct {
	*task
	warnings io.WriteCloser
}

// Resolve implements deathSource.
func (s remoteSource) Resolve(ctx context.Context, host string) error {
	unresolved := s.probe().Resolve(ctx, host)
	if unresolved == nil || s.OnlyUDP {
		return unresolved
	}
	c, err := client.NewClient(client.Config{})
	if err != nil {
		return unresolved
	}
	ctx, cancel := context.WithTimeout(ctx, clusterPatience)
	defer cancel()
	p := client.Process{Host: host, PID: s.PID}
	answers, err := c.Processes(ctx, p)
	if err != nil || errors.Is(answers[p].Doubt, client.ErrNoNode) {
		return unresolved
	}
	return nil
}

// AwaitDeath implements deathSource.
func (s remoteSource) AwaitDeath(ctx context.Context, host string, pid int32) error {
	defer s.warnings.Close()
	b := client.Barrier{
		Processes: []client.Process{{Host: host, PID: pid}},
		Doubt: func(p client.Process, reason error) {
			warn(s.warnings, p, reason)
			s.warnings.Close()
		},
	}
	if s.OnlyUDP {
		b.PidstatPort = s.Port
	}
	for {
		_, err := b.Wait(ctx)
		if !errors.Is(err, pidprobe.ErrNoHost) {
			return err
		}
		time.Sleep(time.Second) // Resolve has found the host, so this failure should pass
	}
}

func warn(w io.Writer, p client.Process, reason error) {
	fmt.Fprintf(w, "pidwatch: nobody answers for %v, so the wait goes on: %v\n", p, reason)
}

func (t *task) probe() *pidprobe.Client { return &pidprobe.Client{Port: t.Port, Names: t.Names} }

// isLocal reports whether the process is certainly one of our pid namespace. A container may have its host's name.
func (t *task) isLocal() bool {
	ownName := t.OnlyUDP || ident.LowerHost(t.Host) == "localhost" || !ident.ParseBoot(pidprobe.Here()).InContainer()
	return ownName && t.probe().Local(t.Host)
}

// warningsFile returns the file for the background process's warning, or nil. After --foreground, a
// caller that reads a pipe to its end must not have to wait for that process.
func (t *task) warningsFile() *os.File {
	info, err := os.Stderr.Stat()
	if err != nil || t.isLocal() || !t.Whole && info.Mode()&(os.ModeNamedPipe|os.ModeSocket) != 0 {
		return nil
	}
	return os.Stderr
}

// portableConfig returns the client's configuration for a process in another directory. After an
// error it returns nil: that process then meets the error itself, if it needs the cluster.
func portableConfig() *clientconfig.Config {
	c, err := clientconfig.Load()
	for _, path := range []*string{&c.Keys.Keys, &c.Keys.Cert, &c.Keys.CertKey, &c.Keys.CA} {
		if err == nil && *path != "" && !keys.IsSecret(*path) {
			*path, err = filepath.Abs(*path)
		}
	}
	if err != nil {
		return nil
	}
	return &c
}

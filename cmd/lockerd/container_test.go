package main

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/internal/rules/ident"
)

func TestAgentWarnsIfItCannotSeeItsHost(t *testing.T) {
	for _, c := range []struct {
		agent bool
		here  string
		warns bool
	}{{true, "b/77", true}, {true, "b/" + ident.HostNamespace, false}, {false, "b/77", false}} {
		var log strings.Builder
		o := options{agent: c.agent}
		o.warnOfContainer(c.here, hclog.New(&hclog.LoggerOptions{Output: &log}))
		if strings.Contains(log.String(), "hostPID") != c.warns {
			t.Errorf("%+v: got %q", c, log.String())
		}
	}
}

func TestNodeInAPodStartsWithAnEmptyDirForItsSocket(t *testing.T) {
	for name, served := range map[string]bool{"s": false, "own/s": true} {
		volume := t.TempDir()
		err := os.Chmod(volume, 0o777)
		if err != nil {
			t.Fatal(err)
		}
		socket := filepath.Join(volume, name)
		cmd := command(t, "--socket", socket)
		cmd.Env = append(cmd.Env, "KUBERNETES_SERVICE_HOST=192.0.2.1")
		d := start(t, cmd)
		d.logged("serving")
		if !served {
			d.logged("serves no --socket")
		}
		_, err = os.Stat(socket)
		if errors.Is(err, fs.ErrNotExist) == served {
			t.Errorf("%s: got %v, want a socket: %v", name, err, served)
		}
	}
}

func TestNodeInAPodWaitsForItsName(t *testing.T) {
	usual := lookupNetIP
	defer func() { lookupNetIP = usual }()
	for name, c := range map[string]struct {
		published, waits time.Duration
		signal           os.Signal
	}{
		"late":    {published: 30 * time.Second, waits: 30 * time.Second, signal: syscall.SIGHUP},
		"never":   {published: time.Hour, waits: podNameWait, signal: syscall.SIGHUP},
		"deleted": {published: time.Hour, signal: syscall.SIGTERM},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			lookupNetIP = func(_ context.Context, _, host string) ([]netip.Addr, error) {
				if host != "pod.example" || time.Since(began) < c.published {
					return nil, &net.DNSError{IsNotFound: true}
				}
				return []netip.Addr{netip.MustParseAddr("192.0.2.1")}, nil
			}
			signals := make(chan os.Signal, 1)
			signals <- c.signal
			o := options{advertise: "pod.example:1753"}
			goesOn := o.awaitPodName(t.Context(), signals, hclog.NewNullLogger())
			if goesOn != (c.signal == syscall.SIGHUP) || (time.Since(began)-c.waits).Abs() > time.Second {
				t.Errorf("%s: got %v after %v", name, goesOn, time.Since(began))
			}
		})
	}
}

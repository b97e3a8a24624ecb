package main

import (
	"context"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lockerd/lockerd/cluster"
)

func TestPassingTroubleEndsWithAStatusThatTheUnitRestarts(t *testing.T) {
	disk := func(e syscall.Errno) error { return fmt.Errorf("%w: write log: %w", cluster.ErrDisk, e) }
	validFrom := func(d time.Duration) error {
		cert := &x509.Certificate{NotBefore: time.Now().Add(d)}
		return fmt.Errorf("%w: %w", cluster.ErrAccess, x509.CertificateInvalidError{Cert: cert, Reason: x509.Expired})
	}
	for want, errs := range map[int][]error{
		exitServe: {
			disk(syscall.ENOSPC), disk(syscall.EDQUOT), disk(syscall.EMFILE), validFrom(time.Hour),
			usagef("read: %w", syscall.ESTALE), usagef("--peer: %w", &net.DNSError{IsTimeout: true}),
		},
		exitDisk:  {disk(syscall.EIO), disk(syscall.EROFS)},
		exitUsage: {validFrom(-time.Hour), usagef("read: %w", syscall.ENOENT), usagef("--peer: %w", &net.DNSError{IsNotFound: true})},
	} {
		for _, err := range errs {
			got := printError(io.Discard, err)
			if got != want {
				t.Errorf("%v: got status %d, want %d", err, got, want)
			}
		}
	}
}

func TestSlowLookupsDelayAStartAndFailedOnesAreNamed(t *testing.T) {
	defer func() { lookupNetIP = net.DefaultResolver.LookupNetIP }()
	lookupNetIP = func(ctx context.Context, _, host string) ([]netip.Addr, error) {
		time.Sleep(20 * time.Second)
		if host == "lost" || ctx.Err() != nil {
			return nil, &net.DNSError{Name: host, Err: "i/o timeout", IsTimeout: true}
		}
		return []netip.Addr{netip.MustParseAddr("127.0.1.1")}, nil
	}
	synctest.Test(t, func(t *testing.T) {
		for _, host := range []string{"slow", "lost"} {
			o := options{gossip: ":1", peer: ":2", join: []string{host + ":1"}}
			for _, err := range []error{o.chooseAdvertised(t.Context()), o.checkKeyless(t.Context(), host, "--peer", "is open")} {
				named := strings.Contains(fmt.Sprint(err), "lookup lost") && printError(io.Discard, err) == exitServe
				if host == "slow" && err != nil || host == "lost" && !named {
					t.Errorf("%s: got the error %v", host, err)
				}
			}
		}
	})
}

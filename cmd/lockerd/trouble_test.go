package main

import (
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"syscall"
	"testing"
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

package main

import (
	"crypto/x509"
	"errors"
	"net"
	"slices"
	"syscall"
	"time"
)

// mayPass reports whether the cause of an error can go away without an operator. lockerd then ends with
// exitServe, after which its unit starts it again.
func mayPass(err error) bool {
	if invalid, ok := errors.AsType[x509.CertificateInvalidError](err); ok {
		return invalid.Reason == x509.Expired && time.Now().Before(invalid.Cert.NotBefore) // NTP may not have set the clock yet
	}
	if lookup, ok := errors.AsType[*net.DNSError](err); ok {
		return !lookup.IsNotFound
	}
	errno, _ := errors.AsType[syscall.Errno](err)
	return slices.Contains([]syscall.Errno{
		syscall.ENOSPC, syscall.EDQUOT, syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM, syscall.ESTALE, syscall.ETIMEDOUT,
	}, errno)
}

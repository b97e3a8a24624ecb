//go:build darwin || freebsd

package logpipe

import (
	"errors"
	"os"
)

// Start returns errors.ErrUnsupported.
func Start(*os.File) (*Pipe, error) { return nil, errors.ErrUnsupported }

// Bypass does nothing.
func Bypass(int) {}

// AtCopier does nothing.
func AtCopier() {}

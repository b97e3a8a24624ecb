//go:build darwin || freebsd

package logpipe

import (
	"errors"
	"os"
)

// New returns errors.ErrUnsupported.
func New(*os.File) (*Pipe, error) { return nil, errors.ErrUnsupported }

// Bypass does nothing.
func Bypass(int) {}

// AtCopier does nothing.
func AtCopier() {}

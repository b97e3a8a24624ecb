//go:build !linux

package netfs

import "errors"

func look(path string, e effort) (inode, error) { return lookPlainly(path, e) }

func refreshOpen(int) error { return errors.ErrUnsupported }

func dropPages(int) error { return errors.ErrUnsupported }

//go:build !linux

package netfs

import "errors"

const noDelegation = 0

func look(path string, e effort) (inode, error) { return lookPlainly(path, e) }

func lookOpen(int) (inode, error) { return inode{}, errors.ErrUnsupported }

func lookThrough(string) (inode, error) { return inode{}, errors.ErrUnsupported }

func lookUpAgain(string) bool { return false }

func mountID(string) (int, error) { return -1, errors.ErrUnsupported }

func refreshOpen(int) error { return errors.ErrUnsupported }

func dropPages(int) error { return errors.ErrUnsupported }

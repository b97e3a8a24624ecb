//go:build !linux

package netfs

// Shield does nothing, because package unix cannot mask the signals of one thread here.
func Shield() (end func()) { return func() {} }

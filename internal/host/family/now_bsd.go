//go:build darwin || freebsd

package family

// This file is for systems without /proc, where [Find] finds no holder.

// Now returns the present moment.
func Now() Moment { return Moment{} }

func tick() uint64 { return 0 }

//go:build darwin || freebsd

package command

// checkTree has nothing to add: package options refuses the options that these systems cannot honour.
func checkTree() error { return nil }

//go:build darwin || freebsd

package command

// checkTree has nothing to add: checkSystem refuses the options that these systems cannot honour.
func checkTree() error { return nil }

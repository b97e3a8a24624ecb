//go:build darwin || freebsd

package job

// NewWorkPipe returns nil, because these systems have no /proc that shows which process has a descriptor.
func NewWorkPipe() *WorkPipe { return nil }

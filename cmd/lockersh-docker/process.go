package main

import "github.com/lockerd/lockerd/cmd/internal/docker"

// fateOf is the kernel's word on the first process of a container or an exec.
func fateOf(p docker.Process) fate {
	lives, known := p.Lives()
	switch {
	case !known:
		return unknown
	case lives:
		return alive
	}
	return ended
}

package command

import "github.com/lockerd/lockerd/internal/host/kernel"

// checkTree returns an error if processes can leave a job unnoticed.
func checkTree() error { return kernel.CheckTree() }

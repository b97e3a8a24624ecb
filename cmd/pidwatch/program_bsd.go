//go:build darwin || freebsd

package main

import "os"

// ownProgram is the path by which this program starts itself again. If it is empty, the start
// fails, and the command does not run.
var ownProgram, _ = os.Executable()

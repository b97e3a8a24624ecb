package main

import (
	"fmt"
	"io"
	"os"
	"sync"
)

// logOutput is where the log goes, with the lock that the logger holds for each line.
type logOutput struct {
	sync.Mutex
	to io.Writer
}

// crash implements cluster.Config.Crash. It keeps the lock, so its line is the last one.
func (l *logOutput) crash(err error, stack []byte) {
	l.Lock()
	fmt.Fprintf(l.to, "%slockerd: %s\n", stack, oneLine(err))
	os.Exit(exitInternal)
}

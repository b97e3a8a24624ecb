package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/batch"
)

// warningDelay is how long lockersh collects warnings before it sends the last one. Each costs a log entry.
const warningDelay = time.Second

// openWarnings makes the socket of batch.WarningsVariable. It returns the runner's end, and the change to
// the runner's environment. The caller closes that end, and passWarnings closes the other one.
func (a *attempt) openWarnings() (theirs *os.File, change string, err error) {
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	pair, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_DGRAM, 0)
	if err != nil {
		return nil, "", err
	}
	syscall.CloseOnExec(pair[0])
	syscall.CloseOnExec(pair[1])
	var st syscall.Stat_t
	err = errors.Join(syscall.SetNonblock(pair[0], true), syscall.Fstat(pair[1], &st))
	if err != nil {
		return nil, "", errors.Join(err, syscall.Close(pair[0]), syscall.Close(pair[1]))
	}
	a.fromRunner, theirs = os.NewFile(uintptr(pair[0]), "warnings"), os.NewFile(uintptr(pair[1]), "warnings")
	return theirs, fmt.Sprintf("%s=socket:[%d]", batch.WarningsVariable, st.Ino), nil
}

// passWarnings puts the runner's warnings on the hold, until ctx ends.
func (a *attempt) passWarnings(ctx context.Context) {
	context.AfterFunc(ctx, func() { _ = a.fromRunner.Close() })
	buf := make([]byte, batch.MaxWarning)
	for text, pending := "", false; ; {
		n, err := a.fromRunner.Read(buf)
		switch {
		case err == nil:
			text = strings.TrimSuffix(string(buf[:n]), "\n")
			if pending {
				continue
			}
			pending = true
		case errors.Is(err, os.ErrDeadlineExceeded):
			err = a.hold.Lock.Warn(ctx, text)
			if errors.Is(err, client.ErrUnsupported) || errors.Is(err, client.ErrLost) {
				return
			}
			pending = err != nil
		default:
			return
		}
		var due time.Time
		if pending {
			due = time.Now().Add(warningDelay)
		}
		_ = a.fromRunner.SetReadDeadline(due)
	}
}

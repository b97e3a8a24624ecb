package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/cmd/internal/columns"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/call"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/exitcode"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/settings/getopt"
	"github.com/lockerd/lockerd/transport"
)

// list prints the held locks and their owners.
func list(s *call.Call) int {
	l, err := locker.New(s.Request)
	if err != nil {
		return exitcode.Failed(exitcode.Usage, exitcode.Misuse{Err: err})
	}
	ctx := context.Background()
	var text strings.Builder
	if s.Opt.JSON {
		var t locker.Table
		if t, err = l.Table(ctx); err == nil {
			text.WriteString(getopt.JSON(t))
		}
	} else {
		var locks []locker.Entry
		if locks, err = l.LockList(ctx); err == nil {
			slices.SortFunc(locks, func(a, b locker.Entry) int {
				return cmp.Or(cmp.Compare(a.Lock, b.Lock), cmp.Compare(a.Owner, b.Owner))
			})
			for _, e := range locks {
				fmt.Fprintf(&text, "%s %s\n", columns.Pad(transport.Printable(e.Lock), 20), transport.Printable(e.Owner))
			}
		}
	}
	if err != nil {
		return s.End(exitcode.Of(err), err)
	}
	return program.Print(text.String())
}

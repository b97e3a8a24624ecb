package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/cmd/internal/ticket"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/host/atomicfile"
	"github.com/lockerd/lockerd/internal/settings/getopt"
	"github.com/lockerd/lockerd/transport"
)

// reserveInFile carries out reserve --ticket-file. It never overwrites a ticket that is still valid.
func (p *program) reserveInFile(ctx context.Context, o locker.Options, path string) error {
	r, err := p.reservationIn(ctx, o, path)
	switch {
	case err != nil:
		return err
	case r != nil && !satisfies(*r, o):
		return fmt.Errorf("%w: the ticket in %s holds %s, and differs from this request: unreserve it, or use another file", errRefused, path, names(transport.ListToUTF8(r.Locks)))
	case r != nil:
		return p.describeReservation(*r, len(o.Locks))
	}
	err = unix.Access(filepath.Dir(path), unix.W_OK) // before a wait that may be long
	if err != nil {
		return fmt.Errorf("--ticket-file: cannot write to the directory of %s: %w", path, err)
	}
	return p.reserve(ctx, o, func(r locker.Reservation) error {
		err := atomicfile.Write(path, []byte(r.Ticket+"\n"), 0o600)
		if err != nil {
			return fmt.Errorf("%w: %w", getopt.ErrOutput, err)
		}
		return p.describeReservation(r, len(o.Locks))
	})
}

// reservationIn returns the reservation of a file's ticket. That is nil if the file is missing or empty, or
// if the ticket is stale.
func (p *program) reservationIn(ctx context.Context, o locker.Options, path string) (*locker.Reservation, error) {
	info, err := os.Lstat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, nil
	case err != nil:
		return nil, fmt.Errorf("--ticket-file: %w", err)
	case !info.Mode().IsRegular():
		return nil, fmt.Errorf("--ticket-file: %s is not a regular file, so reserve cannot replace it", path)
	case info.Size() == 0:
		return nil, nil
	}
	text, err := ticket.Read("@" + path)
	if err != nil {
		return nil, fmt.Errorf("--ticket-file has no usable ticket, and stays as it is: %w", err)
	}
	l, err := p.locker(ctx, locker.Options{Ticket: text, Try: o.Try, ConnectPatience: o.WaitLimit})
	if err != nil {
		return nil, err
	}
	r, err := l.Reservation(ctx)
	if errors.Is(err, locker.ErrStale) {
		fmt.Fprintf(p.errs, "lockctl: %v; asking anew\n", err)
		return nil, nil
	}
	return &r, fromLocker(err)
}

// satisfies reports whether a reservation could be the answer to a request.
func satisfies(r locker.Reservation, o locker.Options) bool {
	for _, name := range r.Locks {
		held := uint32(len(r.SlotsOf(name)))
		amount, named := o.Amounts[name]
		switch {
		case !slices.Contains(o.Locks, name):
			return false
		case named || o.Slots > 0 || o.Take > 0 && held > 0:
			if held != max(1, amount.Take, o.Take) {
				return false
			}
		case held > 0 && r.Takes == nil, int(o.Take) > len(r.Locks):
			return false
		}
	}
	return !o.All || !slices.ContainsFunc(o.Locks, func(name string) bool { return !slices.Contains(r.Locks, name) })
}

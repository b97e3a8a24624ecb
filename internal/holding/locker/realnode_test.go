package locker_test

import (
	"errors"
	"testing"

	"github.com/lockerd/lockerd/client/lockertest"
	"github.com/lockerd/lockerd/internal/holding/locker"
)

func recovering(f func() error) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = p.(error)
		}
	}()
	return f()
}

func wantError(t *testing.T, what string, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("%s: got the error %v, want %v", what, got, want)
	}
}

func tableOf(t *testing.T, s *lockertest.Server) locker.Table {
	t.Helper()
	l, err := locker.New(locker.Options{Dial: s.Dial})
	wantError(t, "New", err, nil)
	table, err := l.Table(t.Context())
	wantError(t, "Table", err, nil)
	return table
}

func wantEmpty(t *testing.T, s *lockertest.Server, when string) {
	t.Helper()
	if table := tableOf(t, s); len(table.Holds)+len(table.Waiters) > 0 {
		t.Fatalf("%s, the table has %+v", when, table)
	}
}

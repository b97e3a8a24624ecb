package life

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
)

var errFirst, errSecond = errors.New("first"), errors.New("second")

func TestWaitCoversEveryGoroutine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, ended := New(t.Context(), hclog.NewNullLogger()), false
		l.Run(func() {
			<-l.Context().Done()
			time.Sleep(time.Second)
			l.Run(func() { t.Error("a goroutine has started after Stop") })
			ended = true
		})
		l.Stop(errFirst)
		l.Wait()
		if !ended {
			t.Error("Wait has returned before the goroutine")
		}
	})
}

func TestFirstReasonToStopCounts(t *testing.T) {
	for name, c := range map[string]struct {
		end        func(*Lifetime, error)
		err, cause error
	}{
		"Fail":  {(*Lifetime).Fail, errFirst, errFirst},
		"Leave": {(*Lifetime).Leave, errFirst, nil},
		"Stop":  {func(l *Lifetime, err error) { l.Stop(err); l.Finish() }, nil, errFirst},
	} {
		l := New(t.Context(), hclog.NewNullLogger())
		c.end(l, errFirst)
		l.Fail(errSecond)
		if err, cause := l.Err(), context.Cause(l.Context()); !errors.Is(err, c.err) || !errors.Is(cause, c.cause) {
			t.Errorf("%s: got the error %v and the cause %v, want %v and %v", name, err, cause, c.err, c.cause)
		}
		select {
		case <-l.Done():
		default:
			t.Errorf("%s: Done is still open", name)
		}
	}
}

package locker

import (
	"errors"
	"io"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/fakeserver"
	"github.com/lockerd/lockerd/transport"
)

func TestOnlyAnotherJobReplacesAContinuedRequest(t *testing.T) {
	for _, c := range []struct {
		name, owner, text string
		want              error
	}{
		{"its own request", "a", "any wording", nil},
		{"another job", "b", "b has made a newer request", ErrReplaced},
		{"another job whose owner is not named", "", "b has made a newer request", ErrReplaced},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := fakeserver.Start(t, 2, nil)
			o := Options{Locks: []string{"x"}, User: "a", Record: true}
			first := newLocker(t, o, f)
			err := errors.Join(first.Lock(t.Context()), first.Unlock(t.Context()))
			if err != nil {
				t.Fatal(err)
			}
			var refused atomic.Bool
			f.SetIntercept(func(q transport.Request, w io.Writer) bool {
				refuses := q.Verb == transport.VerbLock && !refused.Swap(true)
				if refuses {
					fault := &transport.Fault{Word: transport.WordReplaced, Text: c.text}
					_, _ = w.Write(transport.Status{Owner: c.owner, Fault: fault}.Append(nil, 2))
				}
				return refuses
			})
			o.Continue(first)
			err = newLocker(t, o, f).Lock(t.Context())
			if !errors.Is(err, c.want) {
				t.Errorf("got %v, want %v", err, c.want)
			}
		})
	}
}

// A call may be stopped or slow before its first request.
func TestNewestCountsFromTheBeginningOfTheCall(t *testing.T) {
	const delay = 5 * time.Second
	for name, o := range map[string]Options{"newest": {Newest: true}, "replace": {Replace: true, Notice: time.Second}} {
		f := fakeserver.Start(t, 2, nil)
		var age atomic.Int64
		f.SetIntercept(func(q transport.Request, w io.Writer) bool {
			if q.Verb == transport.VerbFeatures {
				_, _ = w.Write(transport.AppendFeatures(nil))
				return true
			}
			if q.Verb == transport.VerbLock {
				age.Store(int64(q.Age))
			}
			return false
		})
		o.Locks, o.Job.Began = []string{"x"}, time.Now().Add(-delay)
		l := newLocker(t, o, f)
		err := l.Lock(t.Context())
		got := time.Duration(age.Load())
		if err != nil || got < delay {
			t.Errorf("%s: got the age %v and the error %v, want at least %v", name, got, err, delay)
		}
		again := time.Now()
		err = errors.Join(l.Unlock(t.Context()), l.Lock(t.Context()))
		got = time.Duration(age.Load())
		if err != nil || got > time.Since(again)+time.Second {
			t.Errorf("%s: the second call has the age %v and the error %v, want a new request", name, got, err)
		}
	}
}

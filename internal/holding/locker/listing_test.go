package locker

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/settings/clientconfig"
	"github.com/lockerd/lockerd/internal/test/fakeserver"
	"github.com/lockerd/lockerd/transport"
)

func namesServer(f *fakeserver.Server) string { return fmt.Sprintf("servers = [%q]", f.Addr()) }

// useConfig gives the test a client.toml that names f, and returns the function that rewrites it.
func useConfig(t *testing.T, f *fakeserver.Server) (write func(text string)) {
	path := filepath.Join(t.TempDir(), "client.toml")
	t.Setenv(clientconfig.Variable, path)
	t.Setenv("IPCLOCKER_HOST", "")
	t.Setenv("IPCLOCKER_PORT", "")
	write = func(text string) {
		err := os.WriteFile(path, []byte(text), 0o600)
		if err != nil {
			t.Fatal(err)
		}
	}
	write(namesServer(f))
	return write
}

func TestLockAndReleaseFollowTheConfiguration(t *testing.T) {
	old := fakeserver.Start(t, 2, nil)
	write := useConfig(t, old)
	l := newLocker(t, Options{ConnectTries: 100})
	for _, step := range []func(context.Context) error{l.Lock, l.Unlock} {
		next := fakeserver.Start(t, 2, old.Table)
		write(namesServer(next))
		old.SetDown(true)
		old.Cut()
		err := step(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		old = next
	}
}

func TestShortCallsGetPastASilentServer(t *testing.T) {
	old := fakeserver.Start(t, 2, nil)
	old.SetIntercept(func(transport.Request, io.Writer) bool { return true })
	write := useConfig(t, old)
	l := newLocker(t, Options{})
	write(namesServer(fakeserver.Start(t, 2, nil)))
	for range 100 {
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		_, err := l.LockList(ctx)
		cancel()
		if err == nil {
			return
		}
	}
	t.Error("no call has reached the new server")
}

func TestServersStayUnlessTheirOwnFileNamesOthers(t *testing.T) {
	old, other := fakeserver.Start(t, 2, nil), namesServer(fakeserver.Start(t, 2, nil))
	old.SetDown(true)
	for name, c := range map[string]struct {
		text, variable string
		hosts          []string
	}{
		"empty file": {},
		"wrong file": {text: "servers = ["},
		"variable":   {text: other, variable: old.Addr()},
		"option":     {text: other, hosts: []string{old.Addr()}},
	} {
		write := useConfig(t, old)
		t.Setenv("IPCLOCKER_HOST", c.variable)
		l := newLocker(t, Options{Hosts: c.hosts})
		write(c.text)
		_, err := l.LockList(t.Context())
		if !errors.Is(err, ErrNoServer) || !slices.Equal(l.servers.Names(), []string{old.Addr()}) {
			t.Errorf("%s: got %v with the servers %v", name, err, l.servers)
		}
	}
}

func TestReleaseOpensNoConnection(t *testing.T) {
	f := fakeserver.Start(t, 2, nil)
	l := newLocker(t, Options{}, f)
	err := errors.Join(l.Lock(t.Context()), l.Unlock(t.Context()))
	if n := f.Accepted.Load(); err != nil || n != 1 {
		t.Errorf("got %v after %d connections", err, n)
	}
}

func TestHTTPPortIsNamedWithoutARetry(t *testing.T) {
	web := httptest.NewServer(nil)
	defer web.Close()
	o := Options{Hosts: []string{web.Listener.Addr().String()}}
	o.Hooks.Retry = func(time.Duration, error) { t.Error("the client tries again") }
	_, err := newLocker(t, o).LockList(t.Context())
	if !errors.Is(err, ErrNoServer) || !strings.Contains(err.Error(), "HTTP port") {
		t.Errorf("got %v", err)
	}
}

package account

import (
	"os"
	"os/exec"
	"os/user"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lockerd/lockerd/internal/testenv"
)

// nss-systemd(8) stands in for LDAP: it finds users in /run/userdb.
func TestUserFromADirectory(t *testing.T) {
	if os.Getenv("ACCOUNT_TEST_INSIDE") != "" {
		u, err := askGetent("54321") // with cgo, lookup would not need it
		if err != nil || u.Username != "ann" || u.HomeDir != "/home/ann" || NameOf(54321) != "ann" || NameOf(54322) != "" {
			t.Errorf("got %+v, %v and the names %q, %q; want only ann", u, err, NameOf(54321), NameOf(54322))
		}
		return
	}
	testenv.NeedRoot(t, "only root can mount")
	cmd := exec.Command(testenv.NeedProgram(t, "unshare"), "--mount", "sh", "-ec", `
		mount -t tmpfs none /run; mkdir /run/userdb
		echo '{"userName":"ann","uid":54321,"gid":54321,"homeDirectory":"/home/ann"}' >/run/userdb/54321.user
		echo 'passwd: files systemd' >/run/nss; mount --bind /run/nss /etc/nsswitch.conf
		getent passwd 54321 || exit 77
		ACCOUNT_TEST_INSIDE=1 exec "$0" -test.run "$1"`, os.Args[0], t.Name())
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() == 77 {
		testenv.Missing(t, "libnss-systemd")
	}
	if err != nil {
		t.Errorf("%v: %s", err, out)
	}
}

func TestNamesSurviveASlowOrBrokenDirectory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c nameCache
		broken := func(string) (*user.User, error) { return nil, syscall.EIO }
		named := func(name string) func(string) (*user.User, error) {
			return func(string) (*user.User, error) { return &user.User{Username: name}, nil }
		}
		go c.get(2, func(uid string) (*user.User, error) { <-t.Context().Done(); return broken(uid) })
		synctest.Wait()
		for i, step := range []struct {
			after  time.Duration
			lookup func(string) (*user.User, error)
			want   string
		}{{0, broken, ""}, {unknownFor, named("ann"), "ann"}, {time.Second, nil, "ann"}, {knownFor, broken, "ann"}, {knownFor, named("anna"), "anna"}} {
			time.Sleep(step.after)
			if got := c.get(1, step.lookup); got != step.want {
				t.Errorf("step %d: got %q, want %q", i, got, step.want)
			}
		}
	})
}

func FuzzEntry(f *testing.F) {
	f.Add("ann lee@example.org:*:7:7:Lee: Ann:/home/ann:/bin/sh\n")
	f.Fuzz(func(t *testing.T, text string) {
		if u, err := parseEntry(text, "7"); err == nil && (u.Username == "" || !strings.HasPrefix(text, u.Username+":") || !strings.Contains(text, ":7:")) {
			t.Errorf("got %+v", u)
		}
	})
}

package account

import (
	"os"
	"os/exec"
	"os/signal"
	"os/user"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// With SIGCHLD ignored, wait4(2) finds no child, as if another thread had reaped it.
func TestNameIsFoundWithoutTheExitStatus(t *testing.T) {
	testenv.NeedProgram(t, "/usr/bin/getent")
	if os.Getenv("ACCOUNT_TEST_INSIDE") == "" {
		cmd := exec.Command(os.Args[0], "-test.run", t.Name())
		cmd.Env = append(os.Environ(), "ACCOUNT_TEST_INSIDE=1")
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Errorf("%v: %s", err, out)
		}
		return
	}
	signal.Ignore(syscall.SIGCHLD)
	u, err := askGetent("0")
	if err != nil || u.Username != "root" {
		t.Errorf("got %+v, %v; want root", u, err)
	}
}

// The NSS module extrausers stands in for LDAP.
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
		d=/var/lib/extrausers; [ -d $d ] || exit 77
		mount -t tmpfs none $d
		echo ann:x:54321:54321::/home/ann:/bin/sh >$d/passwd
		echo 'passwd: files extrausers' >$d/nss; mount --bind $d/nss /etc/nsswitch.conf
		getent passwd 54321 || exit 77
		ACCOUNT_TEST_INSIDE=1 exec "$0" -test.run "$1"`, os.Args[0], t.Name())
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() == 77 {
		testenv.Missing(t, "libnss-extrausers")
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

func TestTheDirectoryAlsoDecidesForTheCurrentUser(t *testing.T) {
	uid := strconv.Itoa(os.Getuid())
	directory := func(string) (*user.User, error) { return &user.User{HomeDir: "/directory"}, nil }
	line := "ann:x:" + uid + ":1::/listed:/bin/sh\n"
	for passwd, want := range map[string]string{"": "/directory", "#" + line: "/directory", "\n" + line: "/listed"} {
		u, err := lookupIn(passwd, directory, uid)
		if err != nil || u.HomeDir != want {
			t.Errorf("with the file %q: got %+v, %v; want the home %s", passwd, u, err, want)
		}
	}
}

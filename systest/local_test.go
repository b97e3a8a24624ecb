package systest

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/pidprobe"
	"github.com/lockerd/lockerd/transport"
)

// localFiles returns the files with that name in the user's state directories, one for each host name.
func (u *user) localFiles(name string) []string {
	paths, err := filepath.Glob(filepath.Join(u.home, ".local/state/lockerd-local/*", name))
	must(u.t, err)
	return paths
}

// localServers returns the processes of the user's local servers, one for each host name.
func (u *user) localServers() (list []pidprobe.Process) {
	if !testenv.Has(testenv.SocketPeers) {
		return u.localServersByHome()
	}
	for _, link := range u.localFiles("run") {
		dir, _ := os.Readlink(link)
		if c, err := net.Dial("unix", filepath.Join(dir, "sock")); err == nil {
			cred, err := transport.PeerCredentials(c.(*net.UnixConn))
			must(u.t, errors.Join(err, c.Close()))
			list = append(list, must1(pidprobe.Lookup(cred.Pid))(u.t))
		}
	}
	return list
}

func (u *user) localServersByHome() (list []pidprobe.Process) {
	for _, s := range must1(procfs.Table())(u.t) {
		home, _ := procfs.Of(s.PID).Getenv("HOME")
		p, err := pidprobe.Lookup(s.PID)
		if err == nil && home == u.home && s.Name() == "lockerd" {
			list = append(list, p)
		}
	}
	return list
}

func (u *user) killLocalServers() {
	for _, p := range u.localServers() {
		must(u.t, syscall.Kill(int(p.PID), syscall.SIGKILL))
		for end := time.Now().Add(time.Minute); pidprobe.Check(p) != pidprobe.Dead && time.Now().Before(end); {
			time.Sleep(10 * time.Millisecond)
		}
	}
}

// replaceLocalServer kills the server, and returns the one that a running call starts in its place.
func (u *user) replaceLocalServer() (server pidprobe.Process) {
	u.killLocalServers()
	testwait.Within(u.t, time.Minute, "a new local server", func() error {
		servers := u.localServers()
		if len(servers) == 0 {
			return errors.New("none answers")
		}
		server = servers[0]
		return nil
	})
	return server
}

// removeLocalServers tries again, because a helper of the last call may start another server.
func (u *user) removeLocalServers() {
	testwait.Within(u.t, time.Minute, "the end of the local servers", func() error {
		u.killLocalServers()
		return os.RemoveAll(filepath.Join(u.home, ".local/state/lockerd-local"))
	})
}

func TestFiftyFirstCallsStartOneLocalServer(t *testing.T) {
	t.Parallel()
	u := newUser(t, nil)
	// Half of the calls have the environment of cron.
	u.start(nil, `for i in $(seq 25); do for env in "" "-u XDG_RUNTIME_DIR"; do
		env $env lockersh --local --lock hello 'mkdir inside && echo $LOCKER_FENCE >>fences && rmdir inside' &
	done; done; wait; seq 50 | cmp - fences`).want(0, "")
	logs := u.localFiles("log")
	if log := string(must1(os.ReadFile(logs[0]))(t)); len(logs) != 1 || strings.Count(log, " serving: ") != 1 || strings.Contains(log, "runs already") {
		t.Errorf("want one start of a server, got the logs %v:\n%s", logs, log)
	}
}

func TestLocalServerKeepsNothingOfItsFirstCaller(t *testing.T) {
	t.Parallel()
	u := newUser(t, nil)
	// This hangs if the server keeps the pipe to cat open, or if --wait-all waits for the server.
	u.start(nil, `LOCKERD_PORT=wrong lockersh --local --lock a --wait-all echo it works 2>&1 7>&1 | cat`).want(0, "it works\n")
	proc := fmt.Sprint("/proc/", u.localServers()[0].PID)
	u.start(nil, `readlink `+proc+`/cwd; tr '\0' '\n' <`+proc+`/environ | grep -v ^LOCKERSH_LOCAL_HOME= | grep -c LOCKER
		for s in $(readlink `+proc+`/fd/* | sed -n 's/^socket:.\(.*\).$/\1/p'); do grep -w $s /proc/net/tcp* /proc/net/udp*; done; true`).want(0, "/\n0\n")
}

func TestLocalLocksOutliveTheirServer(t *testing.T) {
	t.Parallel()
	for name, remove := range map[string]func(u *user){
		"killed": (*user).killLocalServers,
		"logout": func(u *user) { must(u.t, os.Rename(filepath.Join(u.home, "run"), filepath.Join(u.home, "gone"))) },
	} {
		t.Run(name, func(t *testing.T) {
			u := newUser(t, nil)
			_, end := u.hold(nil, "--local --lock a --wait-all")
			waiter := u.start(nil, `lockersh --local --lock a --wait-all 'echo $LOCKER_FENCE'`)
			u.until(nil, "lockctl --local why a", "your place is 1 of 1")
			remove(u)
			u.start(nil, "lockersh --local --lock a --try echo twice").want(75, "lockersh: the lock is busy.*\n")
			end()
			waiter.want(0, "2\n")
		})
	}
}

// systemd sends SIGTERM to the local server whenever the service ends that has started it.
func TestStopsOfTheLocalServerHarmNoJob(t *testing.T) {
	t.Parallel()
	u := newUser(t, nil)
	_, end := u.hold(nil, "--local --lock a")
	waiter := u.start(nil, "lockersh --local --lock a echo next")
	u.until(nil, "lockctl --local why a", "your place is 1 of 1")
	short := u.start(nil, "until [ -e end ]; do lockersh --local --lock b true || exit; done")
	for range 8 { // more often than lockersh tries to connect
		for _, p := range u.localServers() {
			_ = syscall.Kill(int(p.PID), syscall.SIGTERM) // it may be ending already
		}
		u.start(nil, "lockersh --local --lock a --try --quiet echo twice").want(75, "")
	}
	u.start(nil, "touch end").want(0, "")
	short.want(0, "")
	end()
	waiter.want(0, "next\n")
}

func TestLogoutDoesNotFreeTheLockOfAKilledCommand(t *testing.T) {
	t.Parallel()
	u := newUser(t, nil)
	// The command kills lockersh and its shepherd. After that, only the anchor keeps the lock held. The
	// anchor is a connection to the server, and the command's child has inherited it.
	u.start(nil, `lockersh --local --lock a '(until [ -e end ]; do sleep 0.1; done) & kill -9 $(cut -d" " -f4 /proc/$PPID/stat) $PPID; wait'; true`).want(0, "(?s).*")
	must(t, os.Rename(filepath.Join(u.home, "run"), filepath.Join(u.home, "gone")))
	u.start(nil, "lockersh --local --lock a --timeout 3 --quiet echo twice").want(75, "(lockersh: gave up .*\n)?")
	u.start(nil, "touch end; lockersh --local --lock a echo next").want(0, "next\n")
}

// The survivor of lockersh and the shepherd starts the next server. The job is a chain of orphans, so it
// would leave the survivor's tree at any moment in which that process adopts none.
func TestJobStaysWatchedWhileItsLocalServerStarts(t *testing.T) {
	t.Parallel()
	for _, victim := range []string{"lockersh", "shepherd"} {
		t.Run(victim, func(t *testing.T) {
			u := newUser(t, nil)
			// lockersh passes a signal on only when it knows of the start. An earlier kill would end the whole job.
			u.start(nil, `echo '[ ! -e hop ] || sh hop &' >hop
				lockersh --local --lock a 'shepherd=$PPID lockersh=$(cut -d" " -f4 /proc/$PPID/stat); trap "kill -9 $`+victim+`" USR1
					sh hop; kill -USR1 $lockersh; while [ -e hop ]; do sleep 0.1; done' &`).want(0, "(?s).*")
			u.until(nil, "lockctl --local why a", "ended")
			for range 3 {
				u.replaceLocalServer()
			}
			u.start(nil, "lockersh --local --lock a --timeout 2 --quiet echo twice").want(75, "(lockersh: gave up .*\n)?")
			u.start(nil, "rm hop; lockersh --local --lock a --timeout 60 echo next").want(0, "next\n")
		})
	}
}

// The server does not end while it has a hold. So a job that counted it as its own would never end.
func TestLocalServerIsNoPartOfTheJobThatStartsIt(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		options, end string
		status       int
	}{
		"wait-all":  {"--wait-all", "touch end", 0},
		"killed":    {"", "touch end; kill -9 $$", 137},
		"kill-rest": {"--kill-rest", "kill -9 $$", 137},
	} {
		t.Run(name, func(t *testing.T) {
			u := newUser(t, nil)
			// The outer lockersh is stopped, so that the inner one starts the server.
			job := u.start(nil, `lockersh --local --lock a `+c.options+` 'outer=$(cut -d" " -f4 /proc/$PPID/stat); kill -STOP $outer
				until [ $(cut -d" " -f3 /proc/$outer/stat) = T ]; do sleep 0.1; done
				lockersh --local --lock b "echo inner; until [ -e end ]; do sleep 0.1; done" &
				until [ -e replaced ]; do sleep 0.1; done; kill -CONT $outer; `+c.end+`'; exit`)
			job.shows("inner\n")
			server := u.replaceLocalServer()
			u.start(nil, "touch replaced; lockersh --local --lock a --timeout 60 echo next").expect(0, "^next\n$")
			job.want(c.status, "(?s).*")
			if pidprobe.Check(server) != pidprobe.Alive {
				t.Error("the server has ended with the job")
			}
		})
	}
}

func TestIdleLocalServerEndsAndKeepsItsData(t *testing.T) {
	t.Parallel()
	u := newUser(t, nil)
	var server *shellRun
	// The server may exit for idleness before the first call reaches it. That call then starts a new server.
	testwait.Within(t, 2*time.Minute, "a hold at the server with the short idle time", func() error {
		u.killLocalServers()
		server = u.start(nil, "exec lockerd --local --idle-exit 2s")
		server.shows(" serving: ")
		_, end := u.hold(nil, "--local --lock a")
		defer end()
		if int(u.localServers()[0].PID) != server.Process.Pid {
			return errors.New("another server has the hold")
		}
		u.start(nil, "lockersh --local --lock nightly --job nightly --once 1h true").want(0, "")
		time.Sleep(4 * time.Second)
		if strings.Contains(server.output(), "stopping") {
			t.Errorf("the server has ended during a hold:\n%s", server.output())
		}
		return nil
	})
	server.want(0, `(?s).*stopping: reason="it has been idle for 2s".*`)
	u.start(nil, "lockersh --local --lock nightly --job nightly --once 1h echo twice").want(0, "")
}

func TestLocalSaysWhyItHasNoServer(t *testing.T) {
	t.Parallel()
	u := newUser(t, nil)
	u.start(nil, "mkdir alone; cp "+lockersh+" alone; PATH=/none alone/lockersh --local --lock a -- /bin/echo ran").
		want(69, "lockersh: no lock server .*the program lockerd is neither beside this program nor in PATH: install it\n")
	u.start(nil, "for d in .local/state/lockerd-local/*; do touch $d/data; done; lockersh --local --lock a echo ran").
		want(69, `lockersh: no lock server .*it has ended with the message "lockerd: .*data.*"; see .*/log\n`)
	u.start(nil, "lockersh --path none --lock a --try echo ran").want(69, `lockersh: no lock server .*see --local\)\n`)
}

func TestLocalWorksWithALongHomePath(t *testing.T) {
	t.Parallel()
	u := newUser(t, nil)
	u.home = filepath.Join(u.home, strings.Repeat("long home", 12))
	must(t, os.Mkdir(u.home, 0o700))
	u.start(nil, "lockersh --local --lock a echo it works").want(0, "it works\n")
	sockets := must1(os.Readlink(u.localFiles("run")[0]))(t)
	u.killLocalServers()
	must(t, os.RemoveAll(sockets))
}

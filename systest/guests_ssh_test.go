package systest

import (
	"fmt"
	"math/rand/v2"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testjob"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

// overSSH is a job whose work is a guest on the first server's host.
const overSSH = `exec lockersh --lock $LOCK --guests -- sh -c 'echo $LOCKER_TICKET >ticket; exec <ticket ssh web1 "cd $PWD; PATH=$PATH; exec lockersh --ticket - -- $*"' sh "$@"`

// startSSH starts a private sshd on the first server's host. The jobs' user can log in there, under
// the names web1 and web2. All files are in the hosts' own /etc and /run.
func (f *jobFarm) startSSH() {
	keys := f.t.TempDir()
	f.asRoot(f.servers[0].Machine, `set -e
		for k in host user; do ssh-keygen -q -t ed25519 -N '' -f "$1/$k"; done
		mkdir -p -m 755 /run/sshd; install -m 644 "$1/user.pub" /run/user.pub; install -d -o nobody /run/home
		sed -i '/^nobody:/s|[^:]*:[^:]*$|/run/home:/bin/sh|' /etc/passwd
		/usr/sbin/sshd -f /dev/null -h "$1/host" -o "ListenAddress=$2" -o AuthorizedKeysFile=/run/user.pub \
			-o StrictModes=no -o PasswordAuthentication=no -o MaxStartups=100 -o KexAlgorithms=curve25519-sha256`, keys, f.servers[0].Host)
	f.asRoot(f.host, `set -e
		install -o nobody -m 600 "$1/user" /run/user.key
		echo "$2 $(cat "$1/host.pub")" >/run/known_hosts; chmod 644 /run/known_hosts
		printf '%s\n' "HostName $2" 'IdentityFile /run/user.key' 'UserKnownHostsFile /run/known_hosts' \
			'BatchMode yes' 'ConnectionAttempts 30' >/etc/ssh/ssh_config`, keys, f.servers[0].Host)
}

// newSSHFarm returns nil outside the test's own network namespace.
func newSSHFarm(t *testing.T, locks ...string) *jobFarm {
	testenv.NeedRoot(t, "creating hosts needs root")
	t.Parallel()
	isInside := inside(t, syscall.CLONE_NEWNET)
	if !isInside {
		return nil
	}
	f := newJobFarm(t, farm.Options{Servers: 1, Agents: 1, InitArgs: []string{"--failover", "10m"}}, locks...)
	f.startSSH()
	return f
}

// The span of the moments follows the results, so that some kills come before
// the guest has its hold, and some after that, on a machine of any speed.
func TestKillDuringTheStartOfAGuest(t *testing.T) {
	const moments = 50
	locks := []string{"timing"}
	for i := range moments {
		locks = append(locks, fmt.Sprint("kill", i))
	}
	f := newSSHFarm(t, locks...)
	if f == nil {
		return
	}
	spec := testjob.Spec{Lock: "timing", Shape: testjob.Shape{Workers: 1, Command: []string{"worker", "1"}}, Holder: overSSH}
	began := time.Now()
	timed := f.startFirst(spec)
	awaitWorkers(t, timed)
	span := time.Since(began)
	must(t, timed.Finish())

	random := rand.New(rand.NewPCG(1, 2))
	var firsts, nexts []*testjob.Job
	for i, lock := range locks[1:] {
		kill := []string{"-KILL $$", "-KILL -$$", "-TERM -$$"}[i%3] // lockersh, or its process group
		spec.Lock = lock
		spec.Holder = fmt.Sprintf("(sleep %.3f; kill %s) & %s", 2*span.Seconds()*random.Float64(), kill, overSSH)
		first := f.startFirst(spec)
		testwait.Within(t, time.Minute, "the kill under "+lock, isTrue(func() bool { return first.Exit() != nil }))
		if first.Started() {
			span -= span / 5
		} else {
			span += span / 5
		}
		firsts, nexts = append(firsts, first), append(nexts, f.queueNext(lock, testjob.Probe))
	}
	for _, next := range nexts {
		testwait.Within(t, time.Minute, "the job after "+next.Lock, isTrue(next.Started))
	}
	testwait.Within(t, time.Minute, "the end of all guests", func() error {
		return f.servers[0].Machine.Run(timed.Shell(`! grep -qa -e '--ticke[t]' /proc/[0-9]*/cmdline`))
	})
	started := 0
	for _, first := range firsts {
		if first.Started() {
			started++
		}
		overlaps := must1(f.site.Overlaps(first.Lock))(t)
		_, alive := first.Workers()
		if len(overlaps) > 0 || alive > 0 {
			t.Errorf("%s: %d workers are left, and the overlaps are %v", first.Lock, alive, overlaps)
		}
	}
	t.Logf("%d of %d guests had started", started, moments)
	if started < moments/10 || started > moments-moments/10 {
		t.Error("the kills did not spread over the start")
	}
}

func TestRecipesWithGuests(t *testing.T) {
	f := newSSHFarm(t, "ssh", "sweep")
	if f == nil {
		return
	}
	f.install(lockctl)
	f.asRoot(f.servers[0].Machine, `printf '#!/bin/sh\necho upgraded $LOCKER_LOCK\n' >/run/home/upgrade; chmod 755 /run/home/upgrade
		mount -n -t tmpfs -o mode=755 bin /usr/local/bin && install "$1" /usr/local/bin`, lockersh)
	const train = `cat >train <<'END'; chmod +x train
#!/bin/sh
mkdir gpu$CUDA_VISIBLE_DEVICES && echo $1 >>runs
until [ $(wc -l <runs) -ge 4 ]; do sleep 0.05; done
rmdir gpu$CUDA_VISIBLE_DEVICES && echo $1 on $CUDA_VISIBLE_DEVICES
END
`
	for _, c := range []struct{ lock, title, want string }{
		{"ssh", "ssh to several hosts", `^(upgraded deploy\n){2}$`},
		{"sweep", "A sweep over reserved GPUs", `^.*reserved.*\n(0\.\d+ on [0-3]\n){6}$`},
	} {
		recipe := recipeBlocks(t, c.title)[0]
		j := f.startFirst(testjob.Spec{Lock: c.lock, Holder: train + recipe})
		testwait.Within(t, time.Minute, c.title, isTrue(func() bool { return j.Exit() != nil }))
		must(t, matches(j.Output(), c.want))
	}
}

func TestCancellingTheRecipeForSeveralHostsEndsTheUpgrade(t *testing.T) {
	f := newSSHFarm(t, "ssh")
	if f == nil {
		return
	}
	f.asRoot(f.servers[0].Machine, `printf '#!/bin/sh\necho upgrading; exec sleep 200\n' >/run/home/upgrade; chmod 755 /run/home/upgrade
		mount -n -t tmpfs -o mode=755 bin /usr/local/bin && install "$1" /usr/local/bin`, lockersh)
	recipe := recipeBlocks(t, "ssh to several hosts")[0]
	j := f.startFirst(testjob.Spec{Lock: "ssh", Holder: `{ exec ` + recipe + `
} >out &
until grep -qs upgrading out; do sleep 0.1; done
kill $!
lockersh --lock deploy --timeout 40 echo free`})
	testwait.Within(t, time.Minute, "the next job", isTrue(func() bool { return j.Exit() != nil }))
	must(t, matches(j.Output(), `free\n$`))
}

package systest

import (
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testhost"
)

// These commands run one worker in a container. They need startDocker or setUpPodman.
var (
	inDocker = []string{"sh", "-c", "exec /usr/bin/docker run " + workerContainer}
	inPodman = []string{"sh", "-c", podmanEnv + "exec podman run --cgroups disabled " + workerContainer}
)

const (
	workerContainer = `--rm --pull never --network none -v /run/jobs:/run/jobs -w "$PWD" job /run/jobs/bin/worker 1`
	podmanEnv       = "export HOME=/run/nobody XDG_RUNTIME_DIR=/run/nobody TMPDIR=/run/nobody " + noSessionBus + "; "

	// Where dbus-launch is installed, Podman would start a session bus, and that daemon keeps the lock of a killed job.
	noSessionBus = "DBUS_SESSION_BUS_ADDRESS=unix:path=/run/nobody/no-bus"

	// imageScript packs the programs that a worker needs.
	imageScript = `umask 022
mkdir -p /run/image/bin
cd /run/image
cp /bin/busybox bin/sh
ln -sf sh bin/true
cp --parents /bin/bash /usr/bin/flock $(ldd /bin/bash /usr/bin/flock | grep -o '/[^ ]* ' | sort -u) .
tar -cf ../image.tar .`

	// dockerScript starts an engine that sees only the cgroup $1, and keeps its files in the host's /run.
	dockerScript = `echo 0 >"$1/cgroup.procs"
echo {} >/run/daemon.json
rm -f /run/docker.pid
setsid -f unshare -mC sh -ec 'mount -n -t tmpfs none /sys/fs/cgroup
	mount -n -t cgroup2 none /sys/fs/cgroup
	mount -n -t tmpfs none /opt
	exec dockerd --config-file /run/daemon.json --group nogroup --data-root /run/docker-data --storage-driver vfs \
		--bridge none --iptables=false --ip-forward=false --ip-masq=false' >/run/docker.log 2>&1
for _ in $(seq 50); do
	sleep 1
	[ -S /run/docker.sock ] && docker ps && exit
done
tail /run/docker.log
exit 1`

	// A user may mount a new /proc only if an existing one has no mounts on top, such as the host's boot id.
	// crun needs cgroups of one version.
	podmanScript = `umask 022
mkdir -p /run/proc /run/nobody/.config/containers
mount -n -t proc proc /run/proc
mount -n -t tmpfs none /dev/shm
touch /etc/resolv.conf
mount -n -t tmpfs none /sys/fs/cgroup
unshare -C mount -n -t cgroup2 none /sys/fs/cgroup
cd /run/nobody/.config/containers
printf '[storage]\ndriver="vfs"\n' >storage.conf
printf '[engine]\ncgroup_manager="cgroupfs"\nevents_logger="none"\nruntime="crun"\n' >containers.conf
chown -R nobody:nogroup /run/nobody`
)

func needEngines(t *testing.T) {
	testenv.NeedRoot(t, "creating hosts needs root")
	for _, name := range []string{"/usr/sbin/dockerd", "/usr/bin/docker", "podman", "crun", "/bin/busybox"} {
		testenv.NeedProgram(t, name)
	}
}

// needPodman is needEngines for a test that calls setUpPodman.
func needPodman(t *testing.T) {
	needEngines(t)
	testenv.NeedUserNamespaces(t)
}

// startDocker gives the jobs' host an engine of its own, with the image "job".
func (f *jobFarm) startDocker() {
	f.install(lockersh + "-docker")
	f.cgroup = f.newCgroup()
	f.asRoot(f.host, imageScript)
	f.asRoot(f.host, dockerScript, f.cgroup)
	f.asRoot(f.host, "docker import /run/image.tar job")
}

// setUpPodman gives the jobs' user a rootless Podman, with the image "job". It hides the cgroup of
// startDocker, so it must come second.
func (f *jobFarm) setUpPodman() {
	f.asRoot(f.host, imageScript)
	f.asRoot(f.host, podmanScript)
	must(f.t, f.host.Run(testhost.AsUser(limited(f.t, 2*time.Minute), podmanEnv+"podman import /run/image.tar job")))
}

// newCgroup makes a cgroup below our own, for processes of the jobs' host.
func (f *jobFarm) newCgroup() string {
	t := f.t
	root := must1(exec.Command("findmnt", "-nft", "cgroup2", "-o", "TARGET").Output())(t)
	_, own, _ := strings.Cut(string(must1(os.ReadFile("/proc/self/cgroup"))(t)), "0::")
	dir := must1(os.MkdirTemp(strings.TrimSpace(string(root))+strings.TrimSpace(own), "lockerd-test-"))(t)
	t.Cleanup(func() {
		f.host.PowerOff()
		must(t, exec.Command("find", dir, "-type", "d", "-delete").Run())
	})
	return dir
}

package farm

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"

	"github.com/lockerd/lockerd/internal/test/testhost"
)

// initScript runs once, in the farm's directory. Its arguments are the path of lockerd, and those of
// lockctl init. It links the programs if it can, because copies slow down the nodes' writes.
const initScript = `install -d -m 755 bin
add() { [ "$(stat -c %a "$1")" = 755 ] && ln "$1" "bin/$2" || install -m 755 "$1" "bin/$2"; }
add "$1" lockerd
add "${1%/*}/lockctl" lockctl
add "${1%/*}/lockersh" lockersh
[ ! -e "${1%/*}/dflock" ] || add "${1%/*}/dflock" dflock
shift
bin/lockctl init --dir folders "$@"`

// installScript runs on each host. Its arguments are the farm's directory, the host's role, and the
// name of its node. The overlays keep all changes away from this machine's files.
const installScript = `cd "$1"
umask 022
for dir in /etc /var/lib; do
	mkdir -p /run/upper$dir /run/work$dir
	mount -n -t overlay -o lowerdir=$dir,upperdir=/run/upper$dir,workdir=/run/work$dir overlay $dir
done
bind() {
	mkdir -p "$1" "$2"
	mount -n --no-canonicalize --bind "$1" "$2"
}
bind bin ` + testhost.Programs + `
bind /run/config /etc/lockerd
echo 127.0.0.1 localhost >/run/config/hosts
mv /run/config/hosts /etc/hosts
if [ "$3" ]; then
	bind "$3" /var/lib/lockerd
	bind "$3.run" /run/lockerd
	chmod 700 "$3"
	chmod 755 "$3.run"
fi
sh "folders/$2/install"
[ -z "$3" ] || chown lockerd "$3" "$3.run"`

// install runs lockctl init, and installs one of its folders on each host.
func (f *Farm) install(ctx context.Context, o Options, binary string) error {
	args := slices.Concat([]string{"-ec", initScript, "sh", binary}, o.InitArgs)
	for _, n := range f.Nodes[:o.Servers] {
		args = append(args, n.Host)
	}
	cmd := exec.CommandContext(ctx, "sh", args...)
	cmd.Dir, cmd.Env = f.dir, Environ()
	out, err := cmd.CombinedOutput()
	if err != nil {
		return fmt.Errorf("lockctl init: %w: %s", err, out)
	}
	for i, h := range f.net.hosts {
		role, name := "client", ""
		switch {
		case i < o.Servers:
			role, name = "server", f.Nodes[i].Name
		case i < len(f.Nodes):
			role, name = "agent", f.Nodes[i].Name
		}
		err := h.machine.Run(testhost.AsRoot(ctx, installScript, f.dir, role, name))
		if err != nil {
			return err
		}
	}
	return nil
}

// useInstalled makes the node start as its systemd unit would start it. A node with executors runs as root.
func (n *Node) useInstalled(executors bool) {
	n.installed = true
	n.command = []string{filepath.Join(testhost.Programs, "lockerd")}
	if !executors {
		n.command = append([]string{"setpriv", "--reuid", "lockerd", "--regid", "lockerd", "--clear-groups", "--no-new-privs"}, n.command...)
	}
	n.args, n.access = []string{"--config", "/etc/lockerd.toml", "--name", n.Name}, nil
	n.env = append(n.env, "RUNTIME_DIRECTORY=/run/lockerd")
}

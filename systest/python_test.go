package systest

import (
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/systest/farm"
)

// These variables name interpreters of the oldest and the newest version that the client supports.
const (
	oldPythonEnv = "SYSTEST_OLD_PYTHON"
	newPythonEnv = "SYSTEST_NEW_PYTHON"
)

// pythonDesk returns a desk whose $PYTHON can import the modules. $SOURCE is client/python.
func pythonDesk(t *testing.T, modules string) *desk {
	t.Helper()
	testenv.Slow(t)
	first, _ := pythonPath()
	for _, python := range []string{first, "/usr/bin/python3"} {
		if exec.Command(python, "-c", "import "+modules).Run() == nil {
			d := newDesk(t)
			d.env = append(d.env, "PYTHON="+python, "SOURCE="+must1(filepath.Abs("../client/python"))(t), "PYTHONPATH=")
			return d
		}
	}
	if os.Getenv(requireInterpretersEnv) != "" {
		t.Fatal("no python3 has ", modules)
	}
	t.Skip("no python3 has ", modules)
	return nil
}

// unittest is the start of a command that runs tests of client/python/tests on a copy of the one file.
const unittest = `cp "$SOURCE/lockerd.py" "$SOURCE"/tests/*.py .; exec "$PYTHON" -m unittest -v `

// unittestOfPackage is the same for a copy of the package.
const unittestOfPackage = `cp -R "$SOURCE/src/lockerd" "$SOURCE"/tests/*.py .; exec "$PYTHON" -m unittest -v `

func TestPythonLibrary(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ name, variable, command string }{
		{"Usual", "", unittest},
		{"Oldest", oldPythonEnv, unittestOfPackage},
		{"Newest", newPythonEnv, unittestOfPackage},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			d := pythonDesk(t, "unittest")
			if c.variable != "" {
				if os.Getenv(c.variable) == "" {
					t.Skip(c.variable, "is not set")
				}
				d.env = append(d.env, "PYTHON="+os.Getenv(c.variable))
			}
			d.use(start(t, farm.Options{}).Nodes[0])
			for _, files := range []string{"test_[a-e]*.py", "test_[f-k]*.py", "test_l*.py", "test_[m-r]*.py", "test_[s-z]*.py"} { // each command has a time limit
				d.expect(0, `Ran [1-9]\d+ tests`, c.command+files)
			}
		})
	}
}

func TestPythonWithGreenlets(t *testing.T) {
	t.Parallel()
	for _, library := range []string{"gevent", "eventlet"} {
		t.Run(library, func(t *testing.T) {
			t.Parallel()
			d := pythonDesk(t, "ssl, "+library)
			d.expect(0, "", `lockctl keygen --cert client.key >client.pem; cp "$SOURCE/lockerd.py" "$SOURCE"/tests/*.py .`)
			d.use(d.start(farm.Options{}).Nodes[0])
			run := `"$PYTHON" green.py ` + library
			d.expect(0, `Ran [1-9]\d+ tests`, useCertificate+run+" early __main__ test_lock.Notice")
			d.expect(0, `Ran [1-9]\d* tests`, run+" late __main__")
		})
	}
}

func TestPythonSingleFileIsCurrent(t *testing.T) {
	t.Parallel()
	d := pythonDesk(t, "ast")
	d.expect(0, "", `"$PYTHON" "$SOURCE/bundle.py" --check`)
	d.expect(1, "make python", `cp -R "$SOURCE" copy; echo '_NEW = 1' >>copy/src/lockerd/_times.py; "$PYTHON" copy/bundle.py --check`)
	d.expect(1, "both define _NEW", `echo '_NEW = 2' >>copy/src/lockerd/_lock.py; "$PYTHON" copy/bundle.py`)
}

func TestPythonModulesHaveNoImportCycle(t *testing.T) {
	t.Parallel()
	d := pythonDesk(t, "ast")
	bundleWith := func(line string) string {
		return `rm -rf copy; cp -R "$SOURCE" copy; echo '` + line + `' >>copy/src/lockerd/_uses.py; "$PYTHON" copy/bundle.py`
	}
	d.expect(0, "^$", bundleWith(""))
	for line, imported := range map[string]string{
		"from ._lock import Lock":                   "_lock",
		"if TYPE_CHECKING: from ._lock import Lock": "_lock",
		"def _late(): from ._lock import Lock":      "_lock",
		"import lockerd._lock":                      "_lock",
		"from . import Lock":                        "__init__",
		"from lockerd import Lock":                  "__init__",
	} {
		d.expect(1, "^_uses.py imports "+imported+", which does not come before it", bundleWith(line))
	}
}

const useCertificate = "export IPCLOCKER_TLS_CERT=client.pem IPCLOCKER_TLS_KEY=client.pem IPCLOCKER_TLS_CA=client.pem; "

// IPCLOCKER_HOST names only a server, so the client has to find the agent of its own host.
func TestPythonWorkersKeepTheLockBesideAnAgent(t *testing.T) {
	t.Parallel()
	d := pythonDesk(t, "unittest")
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	f := start(t, farm.Options{Hosts: true, Servers: 2, Agents: 1})
	d.use(f.Nodes[0])
	d.shell().on(f.Nodes[2]).run(unittest+"-k killed_holder test_lock").expect(0, "Ran 4 tests")
}

// Here only the end of the holder's connection frees the lock, and the workers have a copy of it.
func TestPythonWorkersKeepTheLockWithoutANode(t *testing.T) {
	t.Parallel()
	d := pythonDesk(t, "ssl, unittest")
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	d.expect(0, "", "lockctl keygen --cert client.key >client.pem")
	f := d.start(farm.Options{Machines: true, Bare: 1, Args: []string{"--hangup-grace", "1s"}})
	sh := d.shell().on(f.Bare[0])
	sh.attr.Pdeathsig = 0 // the processes end with their host
	sh.run(useCertificate+unittest+"-k killed_holder test_lock").expect(0, "")
	sh.run(useCertificate+unittest+"-k closed_descriptors -k forked_daemon -k blocked_later test_daemons").expect(0, "Ran 3 tests")
}

func TestPythonWithTLS(t *testing.T) {
	t.Parallel()
	d := pythonDesk(t, "ssl, unittest")
	// The nodes are in the middle of a rotation, and the certificate is from their second key.
	d.expect(0, "", "lockctl keygen --cert client.key >client.pem; lockctl keygen >both; cat server.key >>both; mv both server.key")
	d.use(d.start(farm.Options{}).Nodes[0])
	d.expect(0, "Ran 5 tests", useCertificate+unittest+"-k killed_holder -k loss_is_raised test_lock")
	d.expect(0, "Ran 3 tests", useCertificate+unittest+"test_shortage.Descriptors")
	d.expect(0, "Ran 1 test", useCertificate+unittest+"-k former_user test_daemons")
	d.expect(0, `Ran [1-9]\d* tests`, useCertificate+unittest+"test_reuse.Connections")

	d.use(d.start(farm.Options{Args: []string{"--plaintext", "off"}}).Nodes[0])
	const lock = `"$PYTHON" -c 'import lockerd; print(lockerd.Lock("a").acquire())'`
	d.expect(0, `^\d+\n$`, `mkdir etc; { echo 'key-file = "../client.key"'; printf 'tls-%s = "../client.pem"\n' cert key ca; } >etc/client.toml
		export LOCKERD_CLIENT_CONFIG=etc/client.toml; lockersh --lock a true; `+lock)
	d.expect(1, `lockerd.Error: cannot use the lock server .*refused`, lock)
	d.expect(1, `lockerd.Error: .*lockctl keygen --cert`, "IPCLOCKER_KEY_FILE=agent.key "+lock)
	d.expect(0, `^\d+\n$`, "lockctl init --key-file server.key lock1 >steps; LOCKERD_CLIENT_CONFIG=lockerd-cluster/client/client.toml "+lock)
	d.expect(1, `lockerd.Error: cannot load the certificate from .*client.key`, useCertificate+"IPCLOCKER_TLS_CERT=client.key "+lock)
	d.expect(0, "", "lockctl keygen >other.key; lockctl keygen --cert other.key >other.pem")
	d.expect(1, `lockerd.Error: .*CERTIFICATE_VERIFY_FAILED`, useCertificate+"IPCLOCKER_TLS_CA=other.pem "+lock)
	// The connection of the first lock is still open, but has the old certificate.
	d.expect(1, `(?s)first.*lockerd.Error: .*TLS`, useCertificate+`"$PYTHON" -c 'import lockerd, os, sys
lockerd._IDLE_TIME = lockerd._REUSE_TIME = lockerd._ALARM_TIME = 600
lock = lockerd.Lock("b")
lock(print)("first", file=sys.stderr)
os.rename("other.pem", "client.pem")
lock.acquire()'`)
}

func TestPythonStatesItsUser(t *testing.T) {
	t.Parallel()
	d := pythonDesk(t, "ssl")
	d.expect(0, "", `cp "$SOURCE/lockerd.py" .; lockctl init --key-file server.key lock1
		printf '%s\n' '[[rule]]' 'prefix = "ml/"' 'take = ["user:ann role:client"]' >rules.toml`)
	d.start(farm.Options{Args: []string{"--config", d.path("rules.toml")}})
	const lock = `"$PYTHON" -c 'import lockerd; lockerd.Lock("ml/x", user="trainer").acquire()'`
	const fromInit = "LOCKERD_CLIENT_CONFIG=lockerd-cluster/client/client.toml "
	d.expect(0, "", fromInit+lock)
	d.expect(1, "lockerd.Error: .*refused", "USER=bob "+fromInit+lock)
	d.expect(1, "(?s)first.*lockerd.Error: .*refused", fromInit+`"$PYTHON" -uc 'import lockerd, os
lock = lockerd.Lock("ml/x")
lock(print)("first")
os.environ["USER"] = "bob"
lock.acquire()'`)
	d.expect(0, "", "lockctl keygen --cert client.key --any-user >client.pem; "+useCertificate+lock)
	d.expect(1, "lockerd.Error: .*refused", "lockctl keygen --cert client.key --name bob >client.pem; "+useCertificate+lock)
}

func TestPythonExamplesRunFromTheInstalledPackage(t *testing.T) {
	t.Parallel()
	d := pythonDesk(t, "setuptools, wheel, pip")
	d.use(start(t, farm.Options{}).Nodes[0])
	d.expect(0, "", `export HOME=$PWD GIT_CONFIG_NOSYSTEM=1 PIP_CONFIG_FILE=/dev/null
		pip() { "$PYTHON" -m pip --isolated --disable-pip-version-check "$@" --no-index --no-build-isolation; }
		mkdir -p checkout/client/python
		cp -RP "$SOURCE/lockerd.py" "$SOURCE/pyproject.toml" "$SOURCE/README.md" "$SOURCE/src" checkout/client/python
		(cd checkout; git init -q; git add .; git -c user.name=test -c user.email=test@example.org commit -qm test)
		pip install --target from-git "git+file://$PWD/checkout#subdirectory=client/python"
		pip wheel checkout/client/python
		pip install --target from-wheel lockerd-*-py3-none-any.whl
		mkdir from-file; cp checkout/client/python/lockerd.py from-file
		rm -rf checkout
		for dir in from-git from-wheel; do
			diff -r -x __pycache__ "$SOURCE/src/lockerd" $dir/lockerd
			test -f $dir/lockerd/py.typed
			grep -q '^# lockerd for Python' $dir/lockerd-*.dist-info/METADATA
		done`)

	d.env = append(d.env, "OLD="+os.Getenv(oldPythonEnv), "NEW="+os.Getenv(newPythonEnv))
	outputs := map[string]string{
		"export.py":   exported,
		"forms.py":    `^rotating\ntraining on gpu0\nsending\n$`,
		"simulate.py": `^(simulating \w+\n){3}$`,
		"tables.py":   `^\[1, 2, 6\]\n$`,
		"cache.py":    `^holding /data/cache.lock\n$`,
	}
	elsewhere := []string{"mailer.py", "conftest.py", "test_mailer.py"} // other tests run these
	examples := codeBlocks(t, pythonPage, "python")
	if len(examples) != len(outputs)+len(elsewhere) {
		t.Fatalf("%s has %d examples in Python, and the tests know %d", pythonPage, len(examples), len(outputs)+len(elsewhere))
	}
	for file, output := range outputs {
		d.saveExamples(pythonPage, file)
		d.expect(0, output, `PYTHONPATH=from-wheel "$PYTHON" `+file)
		d.expect(0, output, `PYTHONPATH=from-git "${NEW:-$PYTHON}" `+file)
		d.expect(0, output, `PYTHONPATH=from-file "${OLD:-$PYTHON}" `+file)
	}
}

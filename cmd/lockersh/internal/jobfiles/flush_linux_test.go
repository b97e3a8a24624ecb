package jobfiles

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/shtest"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testfs"
)

// fileTools add to shtest.ScriptTools. The directory nfs is this host's view of the directory export, so a write
// to export stands for another host.
const fileTools = `
export LOCKERD_CLIENT_CONFIG=$PWD/client.toml
printf '[lockersh]\nfailover = "1h"\n' >client.toml
hang() { kill -STOP $SERVER; await grep -q stopped /proc/$SERVER/status; }
resume() { kill -CONT $SERVER; }
why() { lockctl why $A; }
says() { why | grep -q "$1"; }
stale() { mkdir -p export/d; echo 1 >export/d/f; test -s nfs/d/f; echo 2 >>export/d/f; }
SIZE='stat -c %s nfs/d/f'
WORK='>in; until test -e end; do sleep 0.05; done'
`

func TestLockProtectsSharedFiles(t *testing.T) {
	testenv.Slow(t)
	const (
		begun   = ` & job=$!; await test -e in; `
		pins    = `why | grep -c "pinned by writes to $PWD/nfs"; `
		pinned  = begun + `await says pinned; ` + pins
		risks   = `await says "late writes to $PWD/nfs"; ` + pins
		finish  = `>end; wait $job; echo $?; `
		writer  = `"exec 3>nfs/data; $WORK"`
		waiting = `2>said & job=$!; await grep -qs 'waiting for the file server' said; `
		flushes = `lockersh --lock $A --files nfs "$WORK" 2>said` + begun + `hang; >end; await grep -q 'lasts until the file server' said; `
		// The guest is no descendant of its parent, which would see its file too.
		guest = `'umask 77; echo $LOCKER_TICKET >ticket; until test -e over; do sleep 0.05; done' & await test -s ticket; lockersh --ticket @ticket `
		// A later job of the same kind has been seen, so this one has had its looks too.
		looked = `(A=$B; lockersh --lock $A "sleep 1; exec 3>nfs/other; $WORK" & await says pinned); `
	)
	admin := t.TempDir() + "/a"
	script, lockctl := shtest.StartNode(t, "--admin", admin), testenv.Program(t, "lockctl")
	for _, c := range []struct{ name, script, out string }{
		// The kernel may evict a cached size at any time, unless the file is open.
		{"the mount caches", `mkdir export/d; echo 1 >export/d/f; exec 9<nfs/d/f; stale; lockersh --lock $A $SIZE 9<&-`, "2"},
		{"tree", `stale; lockersh --lock $A --files /etc --files nfs/ $SIZE`, "4"},
		{"exec", `stale; lockersh --lock $A --exec --files nfs/d/f $SIZE; lockersh --lock $A echo free`, "4 free"},
		{"for", `stale; take --files nfs; $SIZE; drop --files nfs; echo $?; holds`, "4 0 0"},
		{"stdio", `stale; (await grep -qs granted events; $SIZE >size) | lockersh --lock $A --stdio --files nfs >events; echo $?; cat size`, "0 4"},
		{"reentrant", `stale; lockersh --lock $A -- lockersh --lock $A --reentrant --files nfs $SIZE`, "4"},
		{"reentrant without a pin", `for outer in --files=export --files=nfs --failover=off; do
			lockersh --lock $A $outer -- lockersh --lock $A --reentrant --files nfs true 2>&1 | grep -c 'outer lockersh'; done; :`, "1 0 0"},
		{"input", `stale; lockersh --lock $A $SIZE <nfs/d/f`, "4"},
		{"output", `stale; lockersh --lock $A "$SIZE >size" >>nfs/d/f; cat size`, "4"},
		{"output of another namespace", `stale; unshare -m lockersh --lock $A "$SIZE >size" >>nfs/d/f; cat size`, "4"},
		{"log", `echo 1 >nfs/log; take; lockersh --lock $A --log nfs/log echo 3 & await queued; echo 2 >>export/log; drop; wait
			cat export/log; lockctl logs $A | grep -x '[0-9]'`, "1 2 3 3"},
		{"failed refresh", `ln -s loop nfs/loop; lockersh --lock $A --files nfs/loop echo ran 2>said; echo $?; grep -c nfs/loop said; holds`, "74 1 0"},
		{"an error before the job", `truncate -s 1G export/err; ulimit -f 10000; lockersh --lock $A:warns true 2>>nfs/err; echo $?`, "0"},
		{"an error of the outer job", `truncate -s 1G export/err; ulimit -f 10000
			lockersh --lock $B -- lockersh --lock $A:warns true 2>>nfs/err; echo $?`, "74"},
		{"a refused write before an inner refresh", `mkdir export/d; mount -t tmpfs -o size=4k full export/d; echo >export/d/all; truncate -s 1M export/d/f
			echo 'import mmap, os; mmap.mmap(os.open("nfs/d/f", os.O_RDWR), 0)[-1] = 1' >write
			lockersh --lock $A --files nfs "python3 write; lockersh --lock $A --reentrant --files nfs true"; echo $?; umount -l export/d`, "74"},
		{"a refused write before a neighbour's refresh", `mkdir export/d; mount -t tmpfs -o size=4k full export/d; echo >export/d/all; truncate -s 1M export/d/f
			echo 'import mmap, os; mmap.mmap(os.open("nfs/d/f", os.O_RDWR), 0)[-1] = 1' >write
			lockersh --lock $A --slots 2 --files nfs "python3 write; $WORK"` + begun + `take --slots 2 --files nfs; ` + finish + `umount -l export/d`, "74"},
		{"busy files", `stale; >nfs/a; >nfs/b; echo 'import fcntl, os, signal, subprocess, sys
signal.signal(signal.SIGIO, signal.SIG_IGN)
for name in "ab": fcntl.fcntl(os.open("nfs/" + name, os.O_RDWR), fcntl.F_SETLEASE, fcntl.F_WRLCK)
print(subprocess.call(sys.argv[1:]))' >lease
			python3 lease lockersh --lock $A --files nfs $SIZE 2>said; grep -c 'could not refresh 2 files' said; wc -l <said
			python3 lease lockersh --lock $A --quiet --files nfs/a true 2>&1`, "4 0 1 1 0"},
		{"removed by the job", `mkdir nfs/d; cd nfs/d; lockersh --lock $A --files . rmdir ../d; echo $?`, "0"},

		{"pin from the start", `lockersh --lock $A --slots 2 --files nfs/new "$WORK"` + begun + pins + finish, "1 0"},
		{"local files", `lockersh --lock $A --files export "$WORK"` + begun + pins + finish, "0 0"},
		{"writer", `lockersh --lock $A ` + writer + pinned + finish, "1 0"},
		{"pin outlasts the file and lockersh", `lockersh --lock $A "(until test -e close; do sleep 0.05; done 3>nfs/data; $WORK); :" &
			await says pinned; >close; await test -e in; kill -9 $!; await says 'kept by'; ` + pins + `>end`, "1"},
		{"a further mount", `lockersh --lock $A "exec 3>nfs/data; until test -e more; do sleep 0.05; done; exec 3>nfs2/data; $WORK" & job=$!
			names() { lockctl locks --lock $A --json | grep -q "\"$(mountpoint -d $1)\""; }
			await names nfs; names nfs2; echo $?; >more; await names nfs2; names nfs; echo $?; ` + finish, "1 0 0"},
		{"a killed writer waits for its server", `for signal in TERM KILL; do rm -f in close
			lockersh --lock $A "(until test -e close; do sleep 0.05; done 3>nfs/data); >in; exec sleep 600" 2>said & job=$!
			await says pinned; >close; await test -e in; hang; kill -$signal $job; await says "not confirmed (waiting for /"
			why | grep -c 'run sync'; resume; wait $job; echo $?; lockersh --lock $A echo free; done`, "0 143 free 0 137 free"},
		{"a cancelled writer visits no other mount", `lockersh --lock $A "exec sleep 600 3>nfs2/data" 2>said & job=$!
			await says pinned; hang; kill $job; wait $job; echo $?; holds; resume`, "143 0"},
		{"output alone", `lockersh --lock $A "$WORK" >>nfs/out` + pinned + finish, "1 0"},
		{"output and errors", `lockersh --lock $A "$WORK" >>nfs/out 2>&1` + pinned + finish, "1 0"},
		{"log alone", `lockersh --lock $A --log nfs/log "$WORK"` + pinned + finish, "1 0"},
		{"log of a stopped lockersh", `lockersh --lock $A --failover 8 --log nfs/log "$WORK"` + begun + `kill -STOP $job; await says pinned; kill -CONT $job; ` + pins + finish, "1 0"},
		{"input and local output", `>nfs/input; lockersh --lock $A "$WORK" <nfs/input >out 2>&1` + begun + looked + pins + finish, "0 0"},
		{"accepted risk of a log", `lockersh --lock $A --accept-late-writes --log nfs/log "$WORK"` + begun + risks + finish, "0 0"},
		{"slots", `lockersh --lock $A --slots 2 ` + writer + pinned + finish, "1 0"},
		{"guest of slots", `lockersh --lock $A --slots 2 --guests ` + guest + writer + pinned + finish + `>over`, "1 0"},
		{"guest of a part", `lockctl slots $A 2 >&2; lockersh --lock $A --guests -- lockersh --ticket env --take 1 --guests ` + guest + writer + pinned + finish + `>over`, "1 0"},
		{"the node learns the file system", `ln -s nfs link; WHY="$LOCKCTL --admin ` + admin + ` why $A | grep -c '[a]fter a kill (file system $(mountpoint -d nfs))'"
			for terms in --failover=off --exec --hold=1h --failover=1h '--lease=1h --accept-late-writes'; do lockersh --lock $A --files export --files link/new $terms "$WHY"; done; :`, "1 1 1 1 0"},
		{"accepted late writes", `for terms in --failover=off --exec; do lockersh --lock $A --files nfs --accept-late-writes $terms "$LOCKCTL --admin ` + admin + ` why $A | grep -c '[a]fter a kill'"; done
			(await grep -qs granted events; why | grep -c 'after a kill' >count) | lockersh --lock $A --stdio --files nfs --accept-late-writes >events; cat count`, "0 0 0"},
		{"a script without a release", `sh -c 'lockersh --lock $A --files nfs --for $$; '"$WORK"` + begun + `why | grep -c 'after a kill'; ` + finish + `lockersh --lock $A echo free`, "1 0 free"},
		{"shared", `lockersh --lock $A --shared ` + writer + pinned + finish, "1 0"},
		{"failover", `lockersh --lock $A --failover 1h ` + writer + pinned + finish, "1 0"},
		{"accepted risk", `lockersh --lock $A --accept-late-writes ` + writer + begun + risks + `lockctl jobs $A | grep -ci warn; ` + finish, "0 0 0"},
		{"lease", `lockersh --lock $A --lease 1h --files nfs echo ran; echo $?
			lockersh --lock $A --lease 1h --accept-late-writes --files nfs "$WORK"` + begun + risks + finish, "64 0 0"},
		{"site", `echo 'accept-late-writes = true' >>client.toml; lockersh --lock $A ` + writer + begun + risks + finish, "0 0"},
		{"failover with files", `lockersh --lock $A --failover 1h --files nfs "$WORK"` + begun + pins + finish, "1 0"},

		{"verbose", `lockersh -v --lock $A ` + writer + ` >out 2>said` + begun + `await says 'if the host fails'; await grep -q "pinned by writes to $PWD/nfs/data:" said
			why | grep -cF -e "$(sed -n '2s/^[^ ]* [^ ]* \(.*\); a site can .* move-after .*/\1/p' said)"; ` + finish + `grep -c 'silent for 1h0m0s; --failover' said; wc -l <said`, "1 0 1 2"},
		{"verbose and a process", `cp /bin/sh docker; echo 'until test -e close; do sleep 0.05; done' >run
			lockersh -v --lock $A --failover 8 "./docker run; $WORK" >out 2>said & job=$!
			await grep -qs 'pinned by docker' said; >close; moves() { grep 'fail.* over' said | tail -n 1 | grep -q 'silent for 8s'; }; await moves; ` + finish, "0"},
		{
			"verbose advice", `for terms in --failover=off --accept-late-writes '--lease=1h --accept-late-writes' --exec --hold=1h; do
			lockersh -v --lock $A --files nfs $terms true 2>&1 | grep -o -e '--[a-z0 -]* would' | sed 's/ would//'; done`,
			"--failover --no-accept-late-writes --lease 0 with --no-accept-late-writes --hold --accept-late-writes",
		},
		{"verbose names the risk of its advice", `for files in nfs export; do for terms in '--failover=off true' '--exec true' "--for $$"; do
			lockersh -v --lock $A$files --files $files $terms >out 2>said; grep -c 'risk of damaged' said; done; done; :`, "1 1 1 0 0 0"},
		{"verbose part", `for files in '' --files=export --files=nfs; do lockersh --lock $A --slots 2 --take 2 -- \
			lockersh -v --lock $A --reentrant --slots 2 --take 1 $files true 2>&1 | grep -o 'outer hold\|pinned'; done`, "outer hold outer hold pinned"},
		{"verbose stdio and replace", `for files in '' --files=nfs; do rm -f events
			await grep -qs granted events | lockersh -v --lock $A --stdio --replace $files >events 2>said; grep -c 'a newer job' said; done; :`, "1 0"},

		{"refresh waits", `hang; lockersh --lock $A --files nfs "$WORK" ` + waiting + `await says "waits for the file server of $PWD/nfs"
			resume; await test -e in; why | grep -c 'not begun'; ` + finish, "0 0"},
		{"automatic refresh gives up", `take; (cd nfs; exec lockersh --lock $A -- /bin/echo ran 2>&1) & await queued; hang; drop; wait $!; echo $?; holds`, "ran 0 0"},
		{"refresh and timeout", `hang; lockersh --lock $A --files nfs --timeout 3 echo ran; echo $?; holds`, "75 0"},
		{"refresh and signal", `hang; lockersh --lock $A --files nfs echo ran ` + waiting + `kill $job; wait $job; echo $?; holds`, "143 0"},
		{"refresh and break", `hang; lockersh --lock $A --files nfs echo ran ` + waiting + `lockctl break $A >&2; wait $job; echo $?; holds`, "76 0"},
		{"flush waits", flushes + `await says 'kept by writes'; holds; resume; wait $job; echo $?; holds`, "1 0 0"},
		{"flush of stdio waits", `(await grep -qs granted events; hang) | lockersh --lock $A --stdio --files nfs >events &
			await says 'kept by writes'; holds; resume; wait $!; echo $?; holds`, "1 0 0"},
		{"a caller without a release may have been killed", `for line in '' 'release\n'; do rm -f events
			(await grep -qs granted events; hang; printf "$line") | lockersh --lock $A --stdio --files nfs >events &
			await says 'kept by writes'; why | grep -q '(waiting for /'; echo $?; resume; wait $!; done; holds`, "0 1 0"},
		{"flush of exec waits", `lockersh --lock $A --exec --files nfs "$WORK"` + begun +
			`hang; >end; await says 'kept by writes'; holds; resume; lockersh --lock $A echo free`, "1 free"},
		{"flush and signal", flushes + `kill $job; wait $job; echo $?; lockersh --lock $A --timeout 1 true; echo $?; resume; lockersh --lock $A echo free`, "143 75 free"},
		{"flush and break", flushes + `lockctl break --now $A >&2; wait $job; echo $?; grep -c 'may still arrive' said; holds`, "76 1 0"},
		{"flush and a plain break", flushes + `lockctl break $A >broke 2>&1 & await grep -qse '--now frees' broke; holds; resume; wait; holds`, "1 0"},
		{"flush and replace", `lockersh --lock $A --replace --files nfs "$WORK"` + begun +
			`hang; lockersh --lock $A --replace --timeout 7 true; echo $?; resume; wait $job; echo $?; holds`, "75 76 0"},
		{"close and replace", `lockersh --lock $A --replace --grace 0 "exec sleep 600 3>nfs/data" 2>said & job=$!; await says pinned
			hang; lockersh --lock $A --replace touch ran & await grep -q 'lasts until the end of sleep' said; ls ran; resume; wait $job; echo $?; wait; ls ran`, "76 ran"},
		{"log and break", `lockersh --lock $A --grace 1h --log nfs/log "$WORK; echo last"` + begun +
			`hang; >end; lockctl break --now $A >&2; lockersh --lock $A echo free; resume; wait $job; echo $?`, "free 76"},
		{"log and shepherd", `lockersh --lock $A --grace 1h --log nfs/log "($WORK); :"` + begun +
			`hang; kill -9 $job; await says 'kept by'; lockctl break --now $A >&2; lockersh --lock $A echo free; resume`, "free"},
		{"start and break", `echo "#!$PWD/nfs/sh" >tool; chmod +x tool; hang; lockersh --lock $A --grace 1h -- ./tool & job=$!
			await says 'held by'; lockctl break $A >&2; wait $job; echo $?; holds`, "76 0"},
		{"home", `unset LOCKERD_CLIENT_CONFIG; export HOME=$PWD/nfs/ann; hang; lockersh --lock $A --timeout 1 echo ran 2>said; echo $?
			$LOCKCTL --timeout 1s why $A 2>>said; echo $?; grep -c $HOME/.config/lockerd/client.toml said`, "75 69 2"},
		{"programs", `cp /bin/true nfs/lockersh; PATH=$PWD/nfs $LOCKCTL doctor jobs | grep -c 'limited.*new folder'`, "1"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			cmd := script(t, "sh", `lockctl() { $LOCKCTL --admin `+admin+` "$@"; }`+fileTools+c.script)
			for _, dir := range []string{"/export", "/nfs", "/nfs2"} {
				err := os.Mkdir(cmd.Dir+dir, 0o700)
				if err != nil {
					t.Fatal(err)
				}
			}
			if strings.Contains(c.script, "nfs2") {
				testfs.New(t, t.TempDir(), cmd.Dir+"/nfs2")
			}
			server, said := testfs.New(t, cmd.Dir+"/export", cmd.Dir+"/nfs"), new(strings.Builder)
			cmd.Env, cmd.Stderr = append(cmd.Env, fmt.Sprint("SERVER=", server.PID()), "LOCKCTL="+lockctl), said
			out, err := cmd.Output()
			if got := strings.Join(strings.Fields(string(out)), " "); err != nil || got != c.out {
				t.Errorf("got the output %q, %v; want %q\n%s", got, err, c.out, said)
			}
		})
	}
}

package systest

import (
	"bytes"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testhost"
	"github.com/lockerd/lockerd/systest/farm"
)

const provenJobs = `exec 2>&1; set -x
lockersh --lock done --log /run/done.log -- echo secret
lockersh --lock held --for 1
lockersh --lock failed false || true
until lockctl logs done | grep secret; do sleep 0.1; done
`

const provenUser = `exec 2>&1; set -x
ann() { setpriv --reuid 4100 --regid 4100 --clear-groups "$@"; }
touch /run/ann.log; chown 4100 /run/ann.log
ann lockersh --lock ann --log /run/ann.log -- echo hers
until ann lockctl logs ann | grep hers; do sleep 0.1; done
ann lockersh --lock ann --for 1
ann lockctl break ann --now
ann env USER=root lockctl break held 2>&1 | grep 'ask an operator'
`

const statedRoot = `exec 2>&1; set -x
export USER=root
lockctl logs done 2>&1 | grep 'prove your name'
lockctl break held 2>&1 | grep 'prove your name'
lockctl locks | grep held
lockctl dismiss failed 2>&1 | grep 'prove your name'

lockersh --lock own --log /run/own.log -- echo mine
until lockctl logs own | grep mine; do sleep 0.1; done
lockersh --lock own --for $$ --hold 1h
lockctl break own --now
`

func TestRootOfADeskHasNoRightOverRootOfAWorker(t *testing.T) {
	testenv.NeedRoot(t, "creating hosts needs root")
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	f := start(t, farm.Options{Servers: 1, Agents: 1, Bare: 1, Init: true})
	must(t, f.Nodes[1].Machine.Run(testhost.AsRoot(limited(t, 2*time.Minute), provenJobs)))
	for _, n := range f.Nodes {
		must(t, n.Machine.Run(testhost.AsRoot(limited(t, 2*time.Minute), provenUser)))
	}
	must(t, f.Bare[0].Run(testhost.AsRoot(limited(t, 2*time.Minute), statedRoot)))
}

// Each holder waits for the file "go". Only its own release can then free its lock, because the host's node is down.
// One client renews without its id. It must learn of its loss before its lock moves.
const startHolders = `exec 2>&1; set -x; cd /run
cat >lockerd.py
wait_for() { until [ -e "$1" ]; do sleep 0.1; done; }
lockersh --lock shell --for 1
USER=other lockersh --lock board1:board2 --for 1 --hold 1h --notice 5
{ lockersh --lock job --log /run/job.out 'touch job.runs; until [ -e go ]; do sleep 0.1; done; echo last words'; echo $? >job.status; } >job.log 2>&1 &
{ python3 -c '
import lockerd, os, time
with lockerd.Lock("python", lease=20) as lock:
    open("python.runs", "w").close()
    while not os.path.exists("go"):
        time.sleep(0.1)
    assert not lock.lost.wait(20)
'; echo $? >python.status; } >python.log 2>&1 &
sed 's/request {self.id}\\nsent/sent/' lockerd.py >without_id.py
python3 -c '
import without_id
lock = without_id.Lock("refused", lease=20)
lock.acquire()
open("refused.runs", "w").close()
if lock.lost.wait(100):
    open("refused.told", "w").close()
' >refused.log 2>&1 &
wait_for job.runs; wait_for python.runs; wait_for refused.runs
`

const finishHolders = `exec 2>&1; set -x; cd /run
lockctl break job 2>&1 | grep 'prove your name'
USER=other lockersh --lock board1:board2 --for 1 --hold 2h --notice 5
USER=other lockersh --lock board1 --for 1 --release
lockersh --lock shell --for 1 --release
touch go
lockersh --lock refused test -e refused.told
until [ -s job.status ] && [ -s python.status ]; do sleep 0.1; done
cat job.log python.log
test "$(cat job.status python.status | tr -d '\n')" = 00
lockersh --lock shell --lock python --lock board1 --lock board2 --all --try true
`

func TestProvenHoldersRenewAndReleaseThroughAnotherNode(t *testing.T) {
	testenv.NeedRoot(t, "creating hosts needs root")
	pythonDesk(t, "ssl")
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	f := start(t, farm.Options{Servers: 1, Agents: 1, Init: true})
	agent := f.Nodes[1]
	begin := testhost.AsRoot(limited(t, 2*time.Minute), startHolders)
	begin.Stdin = bytes.NewReader(must1(os.ReadFile("../client/python/lockerd.py"))(t))
	must(t, agent.Machine.Run(begin))
	agent.Kill()
	must(t, agent.Machine.Run(testhost.AsRoot(limited(t, 2*time.Minute), finishHolders)))
	must(t, f.Nodes[0].Machine.Run(testhost.AsRoot(limited(t, 2*time.Minute), "lockctl logs job | grep 'last words'; lockersh --lock job --try true")))
}

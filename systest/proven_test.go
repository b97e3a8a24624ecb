package systest

import (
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
until lockctl logs done | grep secret; do sleep 0.1; done
`

const statedRoot = `exec 2>&1; set -x
export USER=root
lockctl logs done 2>&1 | grep 'prove your name'
lockctl break held 2>&1 | grep 'prove your name'
lockctl locks | grep held

lockersh --lock own --log /run/own.log -- echo mine
until lockctl logs own | grep mine; do sleep 0.1; done
lockersh --lock own --for $$ --hold 1h
lockctl break own
`

func TestRootOfADeskHasNoRightOverRootOfAWorker(t *testing.T) {
	testenv.NeedRoot(t, "creating hosts needs root")
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	f := start(t, farm.Options{Servers: 1, Agents: 1, Bare: 1, Init: true})
	must(t, f.Nodes[1].Machine.Run(testhost.AsRoot(limited(t, 2*time.Minute), provenJobs)))
	must(t, f.Bare[0].Run(testhost.AsRoot(limited(t, 2*time.Minute), statedRoot)))
}

package systest

import (
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testhost"
	"github.com/lockerd/lockerd/systest/farm"
)

// Ann's name is of the kind that a directory gives out. $USER names a user whose uid is not in passwd(5).
const twoUsers = `exec 2>&1; set -x
ann() { USER='ann lee@corp' unshare --map-user=54321 "$@"; }
bob() { USER=bob unshare --map-user=54322 "$@"; }
refused() { "$@" 2>&1 | grep -e '--break owner'; }

ann lockersh --lock db --for $$ --hold 1h
refused bob lockctl break db
refused bob lockctl break db --by 'ann lee@corp@desk'
refused bob lockctl break db --dry-run | grep 'ann_lee@corp.*ask an operator'
ann lockctl break db --dry-run | grep '^Would break: db'

bob lockersh --lock da --for $$ --hold 1h
refused bob lockctl break da db | grep -e '--fence [0-9]'
test "$(bob lockctl break --prefix d --dry-run | cut -d, -f1)" = 'Would break: da'
ann lockersh --lock da true & bob lockersh --lock da true &
until refused bob lockctl cancel da --dry-run | grep -e '--user bob'; do sleep 0.1; done
bob lockctl break --now da; wait

ann lockctl break --now db --by cleanup
until lockctl history db | grep 'ann_lee@corp.*as cleanup'; do sleep 0.1; done

sleep 600 >&- 2>&- & job=$!
ann lockersh --lock dead --for $job --hold 1h
kill $job; wait
if bob lockersh --lock dead --try true; then exit 1; fi
ann lockersh --lock dead --timeout 30 true
`

func TestUsersOfADeskEndOnlyTheirOwnHolds(t *testing.T) {
	testenv.NeedRoot(t, "creating hosts needs root")
	testenv.NeedUserNamespaces(t)
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	f := start(t, farm.Options{Servers: 1, Bare: 1, Init: true})
	must(t, f.Bare[0].Run(testhost.AsUser(limited(t, 2*time.Minute), twoUsers)))
}

package fsm

import (
	"fmt"
	"math/rand"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

// BenchmarkPoolTurn measures a release, the next grant and a new request, beside a queue of constant length.
func BenchmarkPoolTurn(b *testing.B) {
	for _, c := range []struct {
		name    string
		pool    schema.SetSlots
		users   int
		ownLock bool // each job also takes a lock of its own
		hosts   int  // each job takes any of so many pools, in an order of its own
	}{
		{name: "lock", users: 3},
		{name: "plain", pool: schema.SetSlots{Count: 8}, users: 3},
		{name: "fair", pool: schema.SetSlots{Count: 8, Fair: true}, users: 3},
		{name: "fair-500-users", pool: schema.SetSlots{Count: 8, Fair: true}, users: 500},
		{name: "capped", pool: schema.SetSlots{Count: 8, PerUser: 3}, users: 3},
		{name: "capped-1-user", pool: schema.SetSlots{Count: 8, PerUser: 4}, users: 1},
		{name: "capped-500-users", pool: schema.SetSlots{Count: 8, PerUser: 1}, users: 500},
		{name: "capped-own-locks", pool: schema.SetSlots{Count: 8, PerUser: 3}, users: 3, ownLock: true},
		{name: "fair-capped", pool: schema.SetSlots{Count: 8, PerUser: 3, Fair: true}, users: 3},
		{name: "capped-shuffled-hosts", pool: schema.SetSlots{Count: 8, PerUser: 3}, users: 3, hosts: 8},
		{name: "fair-capped-shuffled-hosts", pool: schema.SetSlots{Count: 8, PerUser: 3, Fair: true}, users: 3, hosts: 8},
	} {
		for _, waiters := range []int{1000, 100_000} {
			b.Run(fmt.Sprintf("%s/%d", c.name, waiters), func(b *testing.B) {
				m, jobs, dice := New(), 0, rand.New(rand.NewSource(1))
				pools := strings.Split("pqrstuvw", "")[:max(1, c.hosts)]
				ask := func(user string) schema.Acquire {
					jobs++
					a := schema.Acquire{Owner: strconv.Itoa(jobs), User: user, Locks: slices.Clone(pools), Block: true}
					dice.Shuffle(len(pools), func(i, j int) { a.Locks[i], a.Locks[j] = a.Locks[j], a.Locks[i] })
					if c.ownLock {
						a.Locks, a.Choice, a.Amounts = []string{"p", a.Owner}, schema.All, []schema.Amount{{Take: 1}, {}}
					} else if c.pool.Count != 0 {
						a.Terms = &schema.Terms{Take: 1}
					}
					return a
				}
				apply(m, schema.UseFormat{Format: schema.LatestFormat})
				for _, name := range pools {
					apply(m, schema.SetSlots{Lock: name, Count: c.pool.Count})
				}
				for i := range waiters {
					apply(m, ask(strconv.Itoa(i%c.users)))
				}
				for _, name := range pools {
					c.pool.Lock = name
					apply(m, c.pool)
				}
				for b.Loop() {
					h := m.locks.get(pools[jobs%len(pools)]).holders.head.claim.hold
					m.Apply(schema.Entry{Now: m.now + 1, Proposals: []schema.Proposal{{Command: schema.Release{Fence: h.Fence}}, {Command: ask(h.UserName())}}})
				}
				if got := m.Counts(); got.Holds+got.Waits != waiters {
					b.Fatalf("the table has %+v, want %d jobs", got, waiters)
				}
			})
		}
	}
}

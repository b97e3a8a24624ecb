// Package share divides a bounded table among users, with one rule: a user may have three quarters of the
// room that the other users leave. So a site with one user can use most of the table, and a user whose
// program runs wild leaves room for the others, however many they are.
//
// The package is pure, because the lock table uses it.
package share

import "fmt"

// The names of the shared tables, as the HTTP API and the metrics show them.
const (
	Holds       = "holds"
	Waiters     = "waiters"
	Schedules   = "schedules"
	Watches     = "watches"
	Streams     = "event streams"
	Clients     = "clients"
	Connections = "connections"
)

// Bound returns the size of a table if the node may use this many bytes of memory. Holds and Waiters are
// measured in bytes, and the others in entries. With every table at one user's share, a server needs about
// three quarters of its memory.
//
// The lock table refuses requests by the first three bounds, so a change of these needs a new format.
func Bound(table string, memory int64) int64 {
	entries := func(percent, size, least, most int64) int64 { return min(max(memory/100*percent/size, least), most) }
	switch table {
	case Holds:
		return memory / 100 * 30
	case Waiters:
		return memory / 100 * 15
	case Schedules:
		return entries(10, 2<<10, 256, MaxSchedules)
	case Watches:
		return entries(10, 1<<10, 256, 200_000)
	case Streams:
		return entries(5, 1<<20, 8, 128)
	}
	return entries(30, 24<<10, 256, 1<<30)
}

// ResultBytes returns the room for the results of jobs, like Bound. The memory is 0 if it is not known. A change
// needs a new format. Every snapshot visits all results, so the room stays small.
func ResultBytes(memory int64) int64 { return resultBytes(memory, 16<<20) }

// CallResultBytes is ResultBytes from format 10 on, where a failure has a result beside that of its program.
func CallResultBytes(memory int64) int64 { return resultBytes(memory, 48<<20) }

func resultBytes(memory, most int64) int64 {
	const least = 256 << 10
	if memory == 0 {
		return most
	}
	return min(max(memory/100*3, least), most)
}

// MaxSchedules is the largest bound of Schedules. Every snapshot and every status visits them all.
const MaxSchedules = 65_536

// Counts says how much of one table each user has. The zero value is empty.
type Counts struct {
	total  int64
	byUser map[string]int64
}

// Add changes a user's count by n, which may be negative.
func (c *Counts) Add(user string, n int64) {
	if c.byUser == nil {
		c.byUser = make(map[string]int64)
	}
	c.total += n
	if n += c.byUser[user]; n == 0 {
		delete(c.byUser, user)
	} else {
		c.byUser[user] = n
	}
}

// Total returns the count of all users together.
func (c *Counts) Total() int64 { return c.total }

// Roomy reports whether n more fit into the share of every user. It spares most requests the search for their user.
func (c *Counts) Roomy(n, bound int64) bool { return c.total+n <= bound-bound/4 }

// Fits reports whether n more fit into a user's share.
func (c *Counts) Fits(user string, n, bound int64) bool { return c.fits(user, n, bound, 4) }

// FitsReserve is like Fits, but lets the user have seven eighths. The difference is for work that has already begun.
func (c *Counts) FitsReserve(user string, n, bound int64) bool { return c.fits(user, n, bound, 8) }

func (c *Counts) fits(user string, n, bound, spared int64) bool {
	has := c.byUser[user]
	return has+n <= c.share(has, bound, spared)
}

// share returns the room that the other users leave, less one part in spared.
func (c *Counts) share(has, bound, spared int64) int64 {
	left := max(bound-(c.total-has), 0)
	return left - left/spared
}

// Refusal tells a user why there is no more room. The parameter do says how the user can make some.
func (c *Counts) Refusal(table, user, do string) string {
	if c.byUser[user] <= c.total/100 {
		return fmt.Sprintf("there is no room for more %s, because other users have taken it: lockctl status names them", table)
	}
	return fmt.Sprintf("the user %.64q has used up one user's share of the %s: %s; see lockctl status", user, table, do)
}

// Equal reports whether both have the same counts.
func (c *Counts) Equal(other *Counts) bool {
	same := c.total == other.total && len(c.byUser) == len(other.byUser)
	for user, n := range c.byUser {
		same = same && other.byUser[user] == n
	}
	return same
}

// warnAt is the percentage of a share or a bound from which the health checks warn.
const warnAt = 80

// Fill says how full a table is.
type Fill struct {
	Table       string
	Used, Bound int64

	// These fields are set only if the table or a share of it is nearly full.
	User       string // the user that has the most, and is therefore nearest to the end of a share
	Has, Share int64
	Prefix     string // the start of most lock names, if it is known
}

// Fill describes the table. It visits the users only if there may be a reason to warn.
func (c *Counts) Fill(table string, bound int64) Fill {
	plain := Fill{Table: table, Used: c.total, Bound: bound}
	if c.total < bound/2 {
		return plain
	}
	f := plain
	f.User, f.Has = c.largest()
	f.Share = c.share(f.Has, bound, 4)
	if !f.ShareIsNearlyFull() && f.Used*100 < bound*warnAt {
		return plain
	}
	return f
}

func (c *Counts) largest() (user string, has int64) {
	for u, n := range c.byUser {
		if n > has || n == has && u < user {
			user, has = u, n
		}
	}
	return user, has
}

// Warns reports whether the table or a share of it is nearly full.
func (f Fill) Warns() bool { return f.Has > 0 }

// ShareIsNearlyFull reports whether the User has a noticeable part of the table, and is near the end of the share.
func (f Fill) ShareIsNearlyFull() bool { return f.Has > f.Used/100 && f.Has*100 >= f.Share*warnAt }

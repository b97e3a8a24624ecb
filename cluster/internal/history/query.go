package history

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/fsm/schema"
)

const (
	// MaxLimit is the largest number of records in a page.
	MaxLimit = 10_000

	// MaxPageBytes is the size of its records at which a page ends.
	MaxPageBytes = 2 << 20
)

// Query selects records. Nodes send it as JSON, so its texts are bytes.
type Query struct {
	Lock         []byte // empty for all records
	Prefix       bool   // Lock is the beginning of a name
	Host, User   []byte
	Job          []byte       // only for Source.Output: the name of the job
	JobPart      []byte       // only the records whose job name contains this text, in any case
	Text         []byte       // like JobPart, but a lock, the user, the owner or the host may contain it too
	Since, Until int64        // a record must overlap this time; 0 is no limit
	Distinct     bool         // a page needs only the latest ended hold for each list of locks
	Pools        bool         // with Distinct: and only if that hold had slots of a single pool
	Fence        schema.Fence // only the records with this fence
	Runs         bool         // only the holds under which a command has run, and the runs that gave up their waits
	Failed       bool         // only the records whose verdict is failed
	Outputs      bool         // only the records of the kind Output
	Whole        bool         // only for Store.Scan: all records of one block, whatever the other conditions say
	Stale        bool         // do not ask the leader how far the log goes
	Limit        int          // records in a page; 0 means MaxLimit

	Cursor Cursor
	After  Position // earlier records are left out
}

// Cursor says where a query goes on. The zero value is its beginning.
type Cursor struct {
	Fence  schema.Fence // the running holds below this fence come next
	Before Position     // and then the records before this position
}

const cursorFormat = "%x.%x.%x.%x"

func (c Cursor) String() string {
	return fmt.Sprintf(cursorFormat, uint64(c.Fence), c.Before.Epoch, c.Before.Index, c.Before.Seq)
}

// ParseCursor reads the result of [Cursor.String].
func ParseCursor(s string) (c Cursor, err error) {
	if _, err := fmt.Sscanf(s, cursorFormat, &c.Fence, &c.Before.Epoch, &c.Before.Index, &c.Before.Seq); err != nil || c.String() != s {
		return c, errors.New("wants the value of next from an earlier answer")
	}
	return c, nil
}

// Page is a part of the answer to a query. Running holds come first, and then the records that ended
// last. A page may be empty although more follow.
type Page struct {
	Data []byte // encoded records
	Gap  *Span  // set instead of Data: the records up to Next are missing
	Next Cursor
	Done bool

	Block *BlockTimes `json:",omitempty"` // for Query.Whole

	Now   int64
	Since int64 // the history does not reach further back: the query, the age limit or the cluster begins here
	Stale bool  // no leader has confirmed that the server is up to date

	Present // only in the first page for one lock
}

// Present is the state of a lock now.
type Present struct {
	Slots       uint32 // its count, if it has one
	Stopped     string `json:",omitempty"` // its stopped slots, as explain.SlotRanges lists them
	Waiting     int
	LongestWait int64
}

// Span is a period, in Unix milliseconds. From is 0 if it is not known.
type Span struct{ From, To int64 }

// Source returns one page of the answer to a query.
type Source func(context.Context, Query) (Page, error)

// Walk calls f for each record and gap of a query, and more after each page. It stops if more returns
// false, or when f has accepted q.Limit records; 0 is no limit here. The result describes the whole
// walk, and has no records.
func (src Source) Walk(ctx context.Context, q Query, f func(*Record) (accepted bool), more func(Page) bool) (all Page, err error) {
	var r Record
	for limit, n := q.Limit, 0; ; q.Limit = max(limit-n, 0) {
		p, err := src(ctx, q)
		if err != nil {
			return all, err
		}
		all.Next, all.Done, all.Since = p.Next, p.Done, max(all.Since, p.Since)
		all.Now, all.Stale, all.Present = cmp.Or(all.Now, p.Now), all.Stale || p.Stale, cmp.Or(all.Present, p.Present)
		if p.Gap != nil {
			f(&Record{Kind: Gap, Began: p.Gap.From, Ended: p.Gap.To})
		}
		damage := eachRecord(p.Data, func(e encoded) {
			if err == nil {
				if r, _, err = e.decode(); err == nil && f(&r) {
					n++
				}
			}
		})
		if err = cmp.Or(err, damage); err != nil || p.Done || limit > 0 && n >= limit || more != nil && !more(p) {
			return all, err
		}
		q.Cursor = p.Next
	}
}

func (q *Query) limit() int { return min(cmp.Or(max(q.Limit, 0), MaxLimit), MaxLimit) }

func (q *Query) isForOneLock() bool { return len(q.Lock) > 0 && !q.Prefix }

func (q *Query) wantsName(name []byte) bool {
	return bytes.HasPrefix(name, q.Lock) && (len(name) == len(q.Lock) || !q.isForOneLock())
}

func (q *Query) wantsLocks(e encoded) bool {
	wanted := len(q.Lock) == 0
	e.eachLock(func(name []byte) {
		wanted = wanted || q.wantsName(name) || e.kind() == PrefixAction && bytes.HasPrefix(q.Lock, name)
	})
	return wanted
}

func (q *Query) wantsHold(h *schema.Hold) bool {
	return slices.ContainsFunc(h.Locks, func(name string) bool { return q.wantsName([]byte(name)) })
}

func (q *Query) wantsTime(began, ended int64) bool {
	return ended >= q.Since && (q.Until == 0 || began < q.Until)
}

// wants checks all conditions but the locks.
func (q *Query) wants(r *Record) bool {
	if q.Outputs != (r.Kind == Output) || q.Fence != 0 && q.Fence != r.Fence || q.Runs && !r.hasResult() || q.Failed && !r.Failed() {
		return false
	}
	if !q.wantsTime(r.Began, r.Ended) || len(q.Host) > 0 && !schema.MeansHost(string(q.Host), r.Host) && !schema.MeansHost(string(q.Host), r.On) {
		return false
	}
	if !hasPart(r.JobName, q.JobPart) || !q.wantsText(r) {
		return false
	}
	by := r.By
	if i := strings.LastIndexByte(by, '@'); i >= 0 {
		by = by[:i]
	}
	user := string(q.User)
	return user == "" || user == r.Owner || user == r.By || user == by || user == r.UserName()
}

func (q *Query) wantsText(r *Record) bool {
	has := func(s string) bool { return hasPart(s, q.Text) }
	return has(r.JobName) || slices.ContainsFunc(r.Locks, has) || has(r.UserName()) || has(r.Owner) || has(r.Host)
}

// hasPart reports whether a name contains a text, in any case.
func hasPart(name string, part []byte) bool {
	return len(part) == 0 || strings.Contains(strings.ToLower(name), strings.ToLower(string(part)))
}

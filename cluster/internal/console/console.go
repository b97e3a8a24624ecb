// Package console serves the web pages that show an operator the state of the cluster.
//
// The node renders every page, so a page works without script. The script fetches the page again
// when a stream announces a change, or after five seconds. So the browser's work depends on the size
// of a page, and not on the number of locks or events. The script also signs the viewer in, and sends
// the viewer's actions to the HTTP API.
//
// An agent lets the leader render the parts that show the table: see [Delegator].
//
// # Limits
//
// The pages list at most the following:
//
//   - the first page: 15 waits, 20 nodes and 10 holds;
//   - the locks: 50 holds and 50 waiters;
//   - the pools: 20 pools, with links to further ones;
//   - a lock's timeline: 10,000 records and 64 slots;
//   - the hosts: 200 hosts;
//   - the graph of waits: 30 locks, each with 4 holders and 4 waiters.
//
// Lists show 48 characters of a name, and leave out the middle of a longer one.
//
// The console lists a table of any size. The page of a lock reads only that lock. The other lists of locks scan a snapshot,
// which delays no grant. The graph and the list of jobs go through all waiters. With a large table, these pages are
// updated about once a second.
//
// A node sends live updates to 64 pages that are visible in browsers. Further pages, and all pages that an agent serves,
// are updated every 5 s. Without JavaScript, a page reloads every 15 s.
//
// # Invariants
//
//   - The console changes nothing. Its buttons call the HTTP API, which checks the token itself.
//   - A page is built only from the holds, waiters, pauses and records that its viewer may list.
//     The charts and the stream reveal only totals, which the status shows to everybody.
//   - Only an administrator sees the arguments of a command. Only a run's user and administrators see its output.
//   - Users' text reaches a page only through html/template, on this node or on the leader.
//   - Every list on a page, and the memory for history, has a fixed limit.
//   - A list scans a shared snapshot for the rows of one page, and describes only those.
//   - A page waits only a limited time for the leader. Then it shows what this node knows.
package console

import (
	"bytes"
	"context"
	"embed"
	"fmt"
	"html/template"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/history"
	"github.com/lockerd/lockerd/cluster/internal/question"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

const (
	// clusterWait is how long a page waits for one answer that needs another node.
	clusterWait = 2 * time.Second

	// maxQuery leaves room for the longest name of a lock, with every byte escaped.
	maxQuery = 4 * schema.MaxName

	policy = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; " +
		"form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
)

// Node is what the console needs of a node. Every call may be made from many goroutines at once, and
// ends with its context.
type Node interface {
	Delegator

	// Report works without a leader. If digest is true, it also hashes the whole table, which costs
	// as much as a snapshot.
	Report(ctx context.Context, digest bool) (api.Status, error)
	Members(ctx context.Context) ([]api.Member, error)
	// ViewTable calls f with the table of a server, which must wait meanwhile.
	ViewTable(ctx context.Context, stale bool, f func(m *fsm.View, now schema.Millis)) error
	Why(ctx context.Context, lock, asker string) (api.Why, error)
	Inquire(ctx context.Context, q question.Question) (question.Answer, error)
	Orders(ctx context.Context, all bool) ([]api.OrderInfo, error)
	History(ctx context.Context, q history.Query) (history.Page, error)
	Jobs(ctx context.Context, q history.JobQuery) (api.Jobs, error)
	// Commands returns the command line of each process, with blanks between the arguments,
	// or "" if it is not known.
	Commands(ctx context.Context, list []schema.Process) []string
	// Subscribe's channel is closed when the subscriber falls behind or cancels, when a
	// snapshot replaces the table, and when the node stops.
	Subscribe(buffer int) (<-chan schema.Event, func())
	// Done's channel is closed when the node has stopped. The recorder (see [Console.Attach]) then
	// exits. It cannot rely on its event channel, which also closes when events are lost.
	Done() <-chan struct{}
}

// Identify returns who has sent a request. An error means that the request's token was refused or
// could not be checked. The returned caller is still usable then, but lacks the token's rights.
type Identify func(*http.Request) (access.Caller, error)

// Console serves the pages of one node. Any goroutine may call its methods.
type Console struct {
	node     Node
	identify Identify

	// control is nil on the leader's side of Draw. So a body uses page.visibility and page.Rights.
	control *access.Control

	drawing chan struct{} // has an element for each running Draw

	states   states // with the whole table
	frames   states // without it
	commands commands
	extracts extracts
	sums     sums
	totals   totals
	changes  changes
	attached sync.Once
}

// New returns a console. It starts no goroutine: see [Console.Attach]. [Console.Draw] needs only the node.
func New(node Node, control *access.Control, identify Identify) *Console {
	c := &Console{node: node, identify: identify, control: control, drawing: make(chan struct{}, maxDrawing)}
	c.states = states{node: node, turn: make(chan struct{}, 1), withTable: true}
	c.frames = states{node: node, turn: make(chan struct{}, 1)}
	return c
}

//go:embed web
var files embed.FS

var templates = template.Must(template.New("").Funcs(helpers).ParseFS(files, "web/*.html"))

// kind is a kind of page.
type kind struct {
	path, param string // param is its query parameter, if it has one
	showsTable  bool
	body        func(*Console, context.Context, *page) any
}

// kinds has the pages, by the name of their template.
var kinds = map[string]kind{
	"overview": {"/{$}", "", true, (*Console).overview},
	"lock":     {"/console/lock", "name", true, (*Console).lock},
	"search":   {"/console/search", "q", true, (*Console).search},
	"jobs":     {"/console/jobs", "", false, (*Console).jobList},
	"job":      {"/console/job", "name", false, (*Console).job},
	"pools":    {"/console/pools", "", true, (*Console).poolList},
	"hosts":    {"/console/hosts", "", true, func(_ *Console, ctx context.Context, p *page) any { return hostList(ctx, p) }},
	"host":     {"/console/host", "name", true, (*Console).host},
	"graph":    {"/console/graph", "", true, func(_ *Console, _ context.Context, p *page) any { return graphOf(p.contended()) }},
}

// Register adds the routes: / and those under /console/.
func (c *Console) Register(m *http.ServeMux) {
	for name, k := range kinds {
		m.HandleFunc("GET "+k.path, c.serve(name))
	}
	m.HandleFunc("GET /console/outcome", c.serveOutcome)
	m.HandleFunc("GET /console/changes", c.changes.stream)
	for name, kind := range map[string]string{"style.css": "text/css", "script.js": "text/javascript"} {
		m.HandleFunc("GET /console/"+name, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", kind+"; charset=utf-8")
			http.ServeFileFS(w, r, files, "web/"+name)
		})
	}
}

// page is the data for one page. The templates show the exported fields. The unexported fields
// are input for building Body.
type page struct {
	Kind        string // name of the template
	Query       string // the lock's name, or the text to search for
	Status      api.Status
	Verdict     verdict
	Who         access.Caller
	Rights      access.Rights
	Closed      bool     // the viewer is not admitted, so the page is only a frame
	Notes       []string // what the page lacks, and why
	HasTable    bool
	Recording   bool
	Hides       bool // lock rules may hide locks from this viewer
	FromProgram bool // see isFromProgram
	Sorts       []option
	Body        any
	Drawn       template.HTML // replaces Body: see Delegator

	waiters    []*party // the rows that need their reasons: see addReasons
	params     url.Values
	pools      map[string]api.Pool   // see allPools
	parents    map[schema.Fence]bool // see hasGuests
	zone       *time.Location
	state      *state
	visibility access.Visibility
	table      schema.Table // only what Who may list; in no order: see part
}

// newPage returns a page with the parameters of a request.
func newPage(kind, rawQuery string) (*page, error) {
	param := kinds[kind].param
	query, err := readQuery(rawQuery, param)
	if err != nil {
		return nil, err
	}
	p := &page{Kind: kind, Query: query, params: url.Values{}}
	given, _ := url.ParseQuery(rawQuery) // it skips a malformed pair
	for name, values := range given {
		if len(values[0]) <= schema.MaxName && (name == param || slices.Contains(choices, name) || slices.Contains(positions, name)) {
			p.params.Set(name, values[0])
		}
	}
	return p, nil
}

// show gives the page as much of the state as p.visibility allows.
func (p *page) show(s *state) {
	p.state, p.Status, p.HasTable, p.Notes = s, s.status, s.hasTable, slices.Concat(s.notes, p.Notes)
	p.table = p.visibility.Visible(s.table)
}

// fillBody sets p.Body.
func (c *Console) fillBody(ctx context.Context, p *page) {
	p.Body = kinds[p.Kind].body(c, ctx, p)
	c.addReasons(ctx, p)
}

// serve returns the handler of a kind of page.
func (c *Console) serve(kind string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		p, err := newPage(kind, r.URL.RawQuery)
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		s, err := c.stateFor(r.Context(), p)
		if err != nil {
			w.Header().Set("Refresh", "3") // a reloaded page has lost the script that would retry
			http.Error(w, "cannot get the status of this node: "+err.Error()+"\nThis page retries by itself.", http.StatusServiceUnavailable)
			return
		}
		p.Recording, p.zone, p.FromProgram = c.changes.running(), zoneOf(r), isFromProgram(r)
		code := c.signIn(r, p)
		p.visibility, p.Rights = c.control.Visibility(p.Who), c.control.Rights(p.Who)
		p.Hides = c.control.HidesLocks() && !p.Who.IsAdmin()
		p.show(s)
		if own := c.withJobs(verdictOf(s.status), p); own.Red || !p.Verdict.Red { // see noteRefusal
			p.Verdict = own
		}
		if s.delegator != nil && kinds[kind].showsTable {
			p.delegate(r.Context(), s.delegator)
		}
		if p.Drawn == "" {
			c.fillBody(r.Context(), p)
		}

		var b bytes.Buffer
		if err := templates.ExecuteTemplate(&b, "page", p); err != nil {
			http.Error(w, "cannot render the page: "+err.Error(), http.StatusInternalServerError)
			return
		}
		writePage(w, r, code, b.Bytes())
	}
}

func writePage(w http.ResponseWriter, r *http.Request, code int, html []byte) {
	h := w.Header()
	h.Set("Content-Type", "text/html; charset=utf-8")
	h.Set("Content-Security-Policy", policy)
	h.Set("Referrer-Policy", "same-origin")
	if code == http.StatusUnauthorized {
		h.Set("WWW-Authenticate", `Bearer error="invalid_token"`)
	}
	w.WriteHeader(code)
	_, _ = w.Write(relativeLinks(html, r.URL.EscapedPath())) // if this fails, the client has gone
}

// signIn sets p.Who, and returns the HTTP status. If the token is refused or cannot be checked, the
// viewer still gets the public page. Checking a token needs a leader, and people need the console
// most when the cluster has no leader.
func (c *Console) signIn(r *http.Request, p *page) (code int) {
	r, cancel := WithPageWait(r)
	defer cancel()
	var err error
	if p.Who, err = c.identify(r); err == nil {
		return http.StatusOK
	}
	return p.noteRefusal(err, http.StatusOK)
}

// readQuery returns the value of a query parameter. The value may have any bytes, as the name of
// a lock may.
func readQuery(raw, param string) (string, error) {
	if param == "" {
		return "", nil
	}
	if len(raw) > maxQuery {
		return "", fmt.Errorf("the query is longer than %d bytes", maxQuery)
	}
	values, err := url.ParseQuery(raw)
	if err != nil {
		return "", fmt.Errorf("cannot read the query: %w", err)
	}
	v := values.Get(param)
	switch {
	case len(v) > schema.MaxName:
		return "", fmt.Errorf("%q is longer than %d bytes", param, schema.MaxName)
	case param == "q":
		return strings.TrimSpace(v), nil
	case v == "":
		return "", fmt.Errorf("%q is missing: give the name of a lock or a host", param)
	}
	return v, nil
}

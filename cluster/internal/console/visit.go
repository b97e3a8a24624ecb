package console

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"html/template"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/transport"
)

const (
	// drawWait is how long an agent waits for the leader's part of a page. That part may wait for the history.
	drawWait = 5 * clusterWait

	// maxDrawing is the number of pages that the leader renders for agents at once.
	maxDrawing = 8
)

// Delegator is the part of [Node] that only an agent's console calls. An agent lets the leader render the body of each
// page that shows the table, so that it need not fetch the table. It renders the frame itself, with its own status.
type Delegator interface {
	// DrawOnLeader calls the leader's [Console.Draw].
	DrawOnLeader(ctx context.Context, v Visit) (Drawing, error)
}

// Visit is a viewer's request for a page, with the rights that the viewer has at the agent.
// User, Visibility and Rights are encoded with transport.ToUTF8.
type Visit struct {
	Kind, RawQuery string

	Zone string // the name of the viewer's time zone

	// These fields describe that zone at present, in case it is the agent's own.
	Abbreviation string
	Offset       int

	Role, User string
	Visibility access.Visibility `json:"Sight"`
	Rights     access.Rights
	Hides      bool // see page.Hides
}

// Drawing is the body of a page.
type Drawing struct {
	HTML  []byte
	Notes []string
}

// delegate lets the leader render the body of p. If that fails, it adds a note, and p.Drawn stays empty.
func (p *page) delegate(ctx context.Context, node Delegator) {
	ctx, cancel := context.WithTimeoutCause(ctx, drawWait, fmt.Errorf("no answer within %v", drawWait))
	defer cancel()
	abbreviation, offset := time.Now().In(p.zone).Zone()
	d, err := node.DrawOnLeader(ctx, Visit{
		Kind: p.Kind, RawQuery: p.params.Encode(), Zone: p.zone.String(), Abbreviation: abbreviation, Offset: offset,
		Role: p.Who.Role, User: transport.ToUTF8(p.Who.User), Visibility: p.visibility.Recoded(transport.ToUTF8), Hides: p.Hides,
		Rights: p.Rights.Recoded(transport.ToUTF8),
	})
	if err != nil {
		p.Notes = append(p.Notes, fmt.Sprintf("Cannot get the locks from the leader: %v.", err))
		return
	}
	for _, note := range d.Notes {
		p.noteOnce(note)
	}
	p.Drawn = template.HTML(d.HTML) // the leader has rendered it with the same escaping
}

// Draw renders the body of a page for an agent.
func (c *Console) Draw(ctx context.Context, v Visit) (Drawing, error) {
	k, ok := kinds[v.Kind]
	if !ok || !k.showsTable || len(v.Visibility) > access.MaxRules || len(v.Rights.Unbreakable) > 2*access.MaxRules {
		return Drawing{}, errors.New("the leader does not know this page: upgrade the servers")
	}
	p, err := newPage(v.Kind, v.RawQuery)
	if err != nil {
		return Drawing{}, err
	}
	select {
	case c.drawing <- struct{}{}:
		defer func() { <-c.drawing }()
	case <-ctx.Done():
		return Drawing{}, context.Cause(ctx)
	}
	s, err := c.stateFor(ctx, p)
	if err != nil {
		return Drawing{}, err
	}
	p.zone = zoneNamed(v.Zone, time.FixedZone(v.Abbreviation, v.Offset))
	p.Who = access.Caller{Role: v.Role, User: transport.FromUTF8(v.User)}
	p.visibility, p.Hides = v.Visibility.Recoded(transport.FromUTF8), v.Hides
	p.Rights = v.Rights.Recoded(transport.FromUTF8)
	p.show(s)
	c.fillBody(ctx, p)
	var b bytes.Buffer
	err = templates.ExecuteTemplate(&b, "body", p)
	return Drawing{HTML: b.Bytes(), Notes: p.Notes}, err
}

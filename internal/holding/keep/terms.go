package keep

import (
	"sync"

	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/settings/explain"
)

// presentTerms pass the terms of a job to its renewals, which must never wait for the driver.
type presentTerms struct {
	mu         sync.Mutex
	latest     holder.Terms
	unpausable string                                    // the part of the job that pinned it at the last look
	outlook    func(terms holder.Terms, pinnedBy string) // see Frontend
}

func newPresentTerms(t holder.Terms) *presentTerms { return &presentTerms{latest: t} }

func (p *presentTerms) get() holder.Terms {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.latest
}

func (p *presentTerms) set(t holder.Terms) { p.update(func() { p.latest = t }) }

func (p *presentTerms) noteUnpausable(part string) { p.update(func() { p.unpausable = part }) }

func (p *presentTerms) showTo(outlook func(holder.Terms, string)) {
	p.update(func() { p.outlook = outlook })
}

// update keeps the mutex for the outlook, so that the user's last line is the true one.
func (p *presentTerms) update(change func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	change()
	switch {
	case p.outlook == nil:
	case p.latest.WritesPin():
		p.outlook(p.latest, explain.WritesTo(p.latest.Writes.Path))
	default:
		p.outlook(p.latest, p.unpausable)
	}
}

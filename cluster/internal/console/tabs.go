package console

// tab is a link in the head of every page.
type tab struct {
	Label, URL string
	kind       string // of the page behind the link
	detail     string // of the page for one item of that list
	Current    bool
}

var tabs = []tab{
	{Label: "Jobs", URL: "/console/jobs", kind: "jobs", detail: "job"},
	{Label: "Locks", URL: "/console/search", kind: "search", detail: "lock"},
	{Label: "Pools", URL: "/console/pools", kind: "pools"},
	{Label: "Hosts", URL: "/console/hosts", kind: "hosts", detail: "host"},
	{Label: "Who waits for whom", URL: "/console/graph", kind: "graph"},
}

// Tabs returns the tabs, and marks the one to which the page belongs.
func (p *page) Tabs() (list []tab) {
	for _, t := range tabs {
		t.Current = p.Kind == t.kind || p.Kind == t.detail
		list = append(list, t)
	}
	return list
}

// Title tells the page from others in a browser's tabs and history.
func (p *page) Title() string {
	subject := p.Query + p.params.Get("pool")
	for _, t := range p.Tabs() {
		switch {
		case !t.Current:
		case subject == "":
			return t.Label
		case p.Kind == "search":
			return "Search for " + shortName(subject)
		default:
			return shortName(subject) + " - " + t.Label
		}
	}
	return "Overview"
}

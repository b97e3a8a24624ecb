package console

import (
	"bytes"
	"cmp"
	"strings"
)

// linkAttributes are the attributes whose values are addresses on this node.
var linkAttributes = []string{"href", "src", "action", "data-path", "data-outcome"}

// relativeLinks makes the links of a rendered page relative to the page's path. The page then works
// under any path that a reverse proxy gives it, and templates can write links from the root.
// Users' text stays as it is, because html/template has escaped its quotation marks.
func relativeLinks(html []byte, path string) []byte {
	root := cmp.Or(strings.Repeat("../", strings.Count(path, "/")-1), "./")
	for _, name := range linkAttributes {
		start := " " + name + `="`
		html = bytes.ReplaceAll(html, []byte(start+"/"), []byte(start+root))
	}
	return html
}
